"""The routes of this chapter. The leader plans, because only it has the measurements."""

from ..connect import warnings
from ..http.permission import INSIDE, PER_ROW
from ..http.route import Route, ask, at_leader, write
from . import apply, export, history, learn

ROUTES: tuple[Route, ...] = (
    ask("/v1/internal/ui/config-text/:kind", export.text, INSIDE),
    at_leader(write("PUT", "/v1/mesh/apply", apply.apply, INSIDE)),
    ask("/v1/mesh/change/:number", history.one, INSIDE),
    ask("/v1/mesh/changes", history.list_all, PER_ROW),
    ask("/v1/mesh/entries", export.entries, PER_ROW),
    ask("/v1/mesh/ignored", warnings.list_ignored, PER_ROW),
    ask("/v1/mesh/learned-intentions", learn.learned, INSIDE),
    at_leader(write("POST", "/v1/mesh/plan", apply.plan, INSIDE)),
    write("PUT", "/v1/mesh/undo/:number", history.undo, INSIDE),
)
