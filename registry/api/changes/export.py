"""Config entries in the form of files: without indexes, status and private keys."""

import asyncio
from collections.abc import Callable
from typing import Any

import orjson

from weft.answers import Json
from weft.formats import hcl_writer
from weft.host.assets import asset_folder
from weft.kernel.steps import Steps

from ...acl.access import Access
from ...catalog.cross_table.entry_sets import Write
from ...catalog.cross_table.entry_versions import encode_version, stored_keys
from ...catalog.state import State
from ...catalog.tables.changes import HISTORY_HEAD, owner_of
from ...changes.plan import build_plan
from ...config_entries.kinds import KINDS
from ...config_entries.schema import fields_of
from ...discovery_chain.chain import EntryKey
from ...observe.traffic import compute_in_slices
from ..connect.config import KIND_AND_NAME, KIND_OR_BOTH, EntryJson, parse_kind_name
from ..connect.config_permission import SEES_READABLE, may_access, may_access_any, require_access
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import NotFound
from ..http.handling import Call
from ..http.operation import INTERNAL, Rights
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.respond import Reply
from .proposal import HCL_BYTES_MAX, redact_refusal

ROUTES = Routes("config")
_OWNER = parameters.text("owner", "Only the entries of this owner.")
_DELETION = parameters.flag("deletion", "Add `DeleteRefusal`: why the entry cannot be deleted, if so.")


@ROUTES.add("GET /v1/mesh/entries", PER_ROW, list[EntryJson], SEES_READABLE, _OWNER)
async def export_entries(call: Call) -> Reply:
    """Export all config entries of one moment.

    They are in the form of files, without indexes, status, private keys and canaries.
    """
    state = call.parts.log.view()
    owner = _OWNER.of(call.query)

    def includes(key: EntryKey) -> bool:
        is_readable = call.read_filter.filter(
            [key], lambda rights, entry_key: may_access(rights, *entry_key, Access.READ)
        )
        return bool(is_readable) and owner in ("", owner_of(state, key))

    return call.json(await compute_in_slices(collect_entries(state, includes)))


def collect_entries(state: State, includes: Callable[[EntryKey], bool]) -> Steps[list[Json]]:
    rows = []
    for key in sorted(stored_keys(state)):
        if not KINDS[key[0]].IS_TASK and includes(key):
            rows.append(_to_file_form(encode_version(state, key)))
        yield
    return rows


def _to_file_form(body: bytes) -> Json:
    """Decodes a config entry for export, without the empty objects that only Consul's clients need."""
    entry = orjson.loads(body)
    kind: Any = KINDS[entry["Kind"]]
    padding = {declared.spec.name for declared in fields_of(kind).values() if declared.spec.is_shown_empty}
    return {key: value for key, value in entry.items() if value or key not in padding}


@ROUTES.add(
    "GET /v1/internal/ui/config-text/{kind}",
    IN_HANDLER,
    Json,
    Rights("those of a read"),
    KIND_AND_NAME,
    _DELETION,
    INTERNAL,
)
async def get_editor_text(call: Call) -> Reply:
    """Read an entry for the editor.

    For a kind alone, it gives an example. A large entry comes as JSON.
    """
    state = call.parts.log.view()
    (kind, name) = parse_kind_name(call.name)
    if not kind:
        raise NotFound(KIND_OR_BOTH)
    if not name:
        if not may_access_any(call.caller.may, kind):
            require_access(call.caller, kind, name, Access.WRITE)
        source = await asyncio.to_thread((asset_folder("examples") / f"{kind}.hcl").read_text)
    else:
        require_access(call.caller, kind, name, Access.READ)
        if not (body := encode_version(state, (kind, name))):
            raise NotFound(f'Config entry not found for "{kind}" / "{name}"')
        entry = _to_file_form(body)
        is_small = len(body) < HCL_BYTES_MAX // 4
        source = (
            hcl_writer.dumps(entry) if is_small else orjson.dumps(entry, option=orjson.OPT_INDENT_2).decode()
        )
    owner = owner_of(state, (kind, name))
    shown: dict[str, Any] = {"Text": source, "Owner": owner, "Since": state[HISTORY_HEAD].last}
    if name and _DELETION.of(call.query):
        require_access(call.caller, kind, name, Access.WRITE)
        shown["DeleteRefusal"] = await _delete_refusal(call, state, (kind, name))
    return call.json(shown)


async def _delete_refusal(call: Call, state: State, key: EntryKey) -> str:
    # Like an undo, a deletion skips the rules for new input.
    plan = await compute_in_slices(build_plan(state, [Write(key)], is_undo=True))
    return str(redact_refusal(call, plan.refusals[0]).error) if plan.refusals else ""
