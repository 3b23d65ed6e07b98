"""The routes of changes, in the order of the manual."""

from ..connect import warnings
from ..http.route import Route
from . import apply, export, history, learn

ROUTES: tuple[Route, ...] = (*export.ROUTES, *warnings.ROUTES, *apply.ROUTES, *history.ROUTES, *learn.ROUTES)
