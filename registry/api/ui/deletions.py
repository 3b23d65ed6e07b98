"""`/v1/internal/ui/deletion`: what a deletion would do. Its route then takes the answer's id as `?shown=`."""

from weft.answers import config as answers

from ...acl.access import Access
from ...catalog.cross_table.entry_sets import Write
from ...catalog.tables.holders import adopted_from_token
from ...changes.plan import build_plan
from ...errors import Conflict
from ...observe.traffic import compute_in_slices
from .. import impact, review
from ..acl import peer_credentials, tokens
from ..changes.forecast import forecast
from ..changes.proposal import redact_refusal
from ..connect.config import parse_kind_name
from ..connect.config_permission import require_access
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import MissingParameter
from ..http.handling import Call
from ..http.operation import INTERNAL, Rights
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from ..kv.keys import describe_deletion

ROUTES = Routes("config")
_KIND = parameters.text("kind", "`token`, `policy`, `role`, `peering`, `keys`, or a kind of config entry.")
_NAME = parameters.text("name", "The object's id or name, or the prefix of the keys.")


@ROUTES.add(
    "GET /v1/internal/ui/deletion",
    IN_HANDLER,
    answers.Forecast,
    Rights("those of the deletion"),
    _KIND,
    _NAME,
    INTERNAL,
    at_leader,
    review.compares_once,
)
async def preview(call: Call) -> Reply:
    """Say what a deletion would do."""
    kind = _KIND.of(call.query)
    name = _NAME.of(call.query)
    if not (kind and name):
        raise MissingParameter("name" if kind else "kind")
    notes = []
    match kind:
        case "token":
            call.caller.require("acl", "", Access.WRITE)
            findings = tokens.describe_deletion(call, name)
            if adopted := adopted_from_token(call.parts.log.view(), name):
                notes.append(
                    f"These belong to their machines, and go on: {', '.join(adopted)}. If the unit of one "
                    "still stores this token, run weft enable for it before it restarts."
                )
        case "policy" | "role":
            call.caller.require("acl", "", Access.WRITE)
            findings = impact.of_grant_deletion(call, kind, name)
        case "peering":
            call.caller.require("peering", "", Access.WRITE)
            findings = peer_credentials.describe_deletion(call, name)
        case "keys":
            call.caller.require_all("key", name, Access.WRITE)
            findings = describe_deletion(call, name)
        case _:
            return call.json(await _forecast_entry(call, parse_kind_name(kind)[0], name))
    return call.json(answers.Forecast(Preview=review.render_preview(findings), Notes=notes))


async def _forecast_entry(call: Call, kind: str, name: str) -> answers.Forecast:
    require_access(call.caller, kind, name, Access.WRITE)
    # Like an undo, a deletion skips the rules for new input.
    plan = await compute_in_slices(build_plan(call.parts.log.view(), [Write((kind, name))], is_undo=True))
    if plan.refusals:
        raise Conflict(str(redact_refusal(call, plan.refusals[0]).error))
    return await forecast(call, plan, None)
