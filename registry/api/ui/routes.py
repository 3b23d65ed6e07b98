"""The routes for the web UI, and those that tools know from Consul's UI."""

from ..http.route import Route
from . import catalog, deletions, intentions, metrics, sessions

ROUTES: tuple[Route, ...] = (
    *catalog.ROUTES,
    *sessions.ROUTES,
    *intentions.ROUTES,
    *metrics.ROUTES,
    *deletions.ROUTES,
)
