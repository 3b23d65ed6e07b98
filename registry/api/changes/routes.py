"""The routes of this chapter. The leader plans, because only it has the measurements."""

from ..connect import warnings
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.route import Route, at_leader, get_route, write
from . import apply, export, history, learn

ROUTES: tuple[Route, ...] = (
    get_route("/v1/internal/ui/config-text/:kind", export.get_editor_text, IN_HANDLER),
    at_leader(write("PUT", "/v1/mesh/apply", apply.apply, IN_HANDLER)),
    at_leader(get_route("/v1/mesh/change/:number", history.get_change, IN_HANDLER)),
    get_route("/v1/mesh/changes", history.list_all, PER_ROW),
    get_route("/v1/mesh/entries", export.export_entries, PER_ROW),
    get_route("/v1/mesh/ignored", warnings.list_ignored, PER_ROW),
    *learn.ROUTES,
    at_leader(write("POST", "/v1/mesh/plan", apply.plan, IN_HANDLER)),
    write("PUT", "/v1/mesh/undo/:number", history.undo, IN_HANDLER),
)
