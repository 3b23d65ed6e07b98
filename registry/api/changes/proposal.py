"""Parses the config entries sent to `/v1/mesh/plan` or `/v1/mesh/apply`, and dry-runs them as the caller."""

import zlib
from dataclasses import replace
from functools import partial
from typing import Annotated

import msgspec
import orjson

from weft.answers import Duration, Schema
from weft.formats import hcl
from weft.formats.hcl_lines import find_line
from weft.kernel.steps import Steps
from weft.kernel.text import body_as_utf8, normalize_newlines
from weft.protocol.changes import BYTES_MAX, ENTRIES_MAX, acceptance_error

from ...acl.access import Access
from ...catalog import rules
from ...catalog.cross_table.entry_sets import Refusal, Write, collect_refusal
from ...catalog.state import State
from ...catalog.tables.changes import OWNERSHIPS
from ...changes.flaws import refuse_new_flaws
from ...changes.plan import Plan, Problem, build_plan, locate_errors, read_entries
from ...config_entries.entry import Entry
from ...config_entries.ingress_gateways import InlineCertificate
from ...config_entries.kinds import KINDS
from ...config_entries.mesh_wide import JwtProvider
from ...config_entries.sameness import SamenessGroup
from ...errors import ImpossibleChain, InvalidCommand
from ..connect.config_permission import may_access, may_access_any, require_access, require_read_on_targets
from ..http import can_read
from ..http.errors import BadRequest, LimitExceeded
from ..http.handling import Call

HCL_BYTES_MAX = 32 * 1024  # the server parses one text in one step, at about 1 ms per KiB
_GZIP = b"\x1f\x8b"


class Proposal(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    """The keys must be spelt exactly. A plan ignores `Watch`, `AcceptDenials` and `Accept`."""

    # msgspec reads this body, because it leaves the entries unparsed. Megabytes at once would stall the loop.
    entries: Annotated[
        list[msgspec.Raw], Schema("any[]"), "Each is a config entry, or a string with up to 32 KiB of HCL."
    ]
    owner: Annotated[str, "The name of the folder's owner."] = ""
    prune: Annotated[
        bool,
        "Delete the owner's other entries that the token may write. "
        "A warning names the rest that it may read.",
    ] = False
    since: Annotated[int | None, Schema("int"), "The plan's `Since`."] = None
    watch: Annotated[Duration, "Watch the touched calls this long, and undo the change if they fail."] = ""
    accept_denials: Annotated[bool, "The watch accepts the denials that the plan shows."] = False
    strict: Annotated[bool, "Refuse every risk, not only `unseen`, `drift`, `takeover` and `empty`."] = False
    accept: Annotated[
        frozenset[str],
        Schema("string[]"),
        "The plan's `Accept`, or the names of risks other than `unseen` and `lost-guard`.",
    ] = frozenset()

    @property
    def is_from_editor(self) -> bool:
        """Whether this is one entry sent as text, as by the UI's editor: a one-off edit, never reapplied."""
        return len(self.entries) == 1 and bool(self.entry_text(0))

    @property
    def is_folder(self) -> bool:
        return bool(self.owner) or self.strict or not self.is_from_editor

    def entry_text(self, at: int) -> str:
        """The entry's source, or "" if it came as an object."""
        raw = bytes(self.entries[at])
        try:
            return normalize_newlines(orjson.loads(raw)) if raw.startswith(b'"') else ""
        except orjson.JSONDecodeError as error:
            raise BadRequest(f"Entries[{at}]: {error}") from None

    def line_number(self, problem: Problem) -> int:
        text = self.entry_text(problem.at) if problem.at is not None else ""
        return find_line(text, problem.field) if 0 < len(text) <= HCL_BYTES_MAX else 0


def read_proposal(call: Call, body: bytes, access: Access) -> Proposal:
    """Parses the body of a plan or an apply. Raises PermissionDenied, BadRequest, LimitExceeded.

    The body may be a gzip file, so that a large folder passes agents and followers like any request.
    """
    if not any(may_access_any(call.caller.may, kind, access) for kind in KINDS):
        raise call.caller.denied_error(f"service:{access.name.lower()}")
    try:
        if body.startswith(_GZIP):
            body = zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(body, BYTES_MAX + 1)
        proposal = msgspec.json.decode(body_as_utf8(body), type=Proposal) if len(body) <= BYTES_MAX else None
    except (zlib.error, msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"Request decode failed: {str(error)[:200]}") from None
    if proposal is None or len(proposal.entries) > ENTRIES_MAX:
        raise LimitExceeded(
            f"a plan may contain at most {ENTRIES_MAX:,} entries and {BYTES_MAX:,} bytes; split it"
        )
    for value in proposal.accept:
        if why := acceptance_error(value):
            raise BadRequest(f"Accept: {why}")
    if proposal.owner or proposal.prune:
        rules.check_name("Owner", proposal.owner)
    return proposal


def plan_proposal(
    call: Call, state: State, proposal: Proposal, access: Access
) -> Steps[Plan | list[Problem]]:
    """Returns the plan of writes and deletions for the proposed config entries, or their validation errors.

    Raises PermissionDenied unless the caller has `access` to every entry. A prune deletes only entries that
    the token may write. If the token could not apply the plan, the prune shows the entries that it may read.
    """

    def prepare(entry: Entry) -> Entry:
        require_read_on_targets(call.caller, entry)
        keys = call.parts.server.certificate_keys
        return keys.seal_entry(state, entry) if isinstance(entry, InlineCertificate) else entry

    bodies = (_entry_body(proposal, at) for at in range(len(proposal.entries)))
    admit = partial(require_access, call.caller, access=access)
    writes, problems = yield from read_entries(
        state, bodies, proposal.owner, admit, prepare, takes_canary=proposal.is_from_editor
    )
    if problems:
        return problems
    wanted = {write.key for write in writes}
    rights = call.caller.may
    may_write_any = any(may_access_any(rights, kind) for kind in KINDS)
    if may_write_any and all(may_access(rights, *entry_key, Access.WRITE) for entry_key in wanted):
        access = Access.WRITE
    unpruned = []
    if proposal.prune:
        for row in state[OWNERSHIPS].values():
            key = row.kind, row.name
            if row.owner == proposal.owner and key not in wanted:
                if may_access(rights, *key, access):
                    writes.append(Write(key))
                elif may_access(rights, *key, Access.READ):
                    unpruned.append(key)
            yield
    plan = replace((yield from build_plan(state, writes)), unpruned=unpruned)
    refusals = [redact_refusal(call, refusal) for refusal in plan.refusals]
    for problem in locate_errors(plan, refusals or (yield from _refuse_flaws(call, plan))):
        problems.append(problem)
        yield
    return list(dict.fromkeys(problems)) or plan


def _refuse_flaws(call: Call, plan: Plan) -> Steps[list[Refusal]]:
    refusals: list[Refusal] = []
    may_read = partial(can_read.mesh_service, call.caller.may)
    for entry in plan.edited_entries:
        key = entry.kind, entry.name
        with collect_refusal(refusals, key):
            yield from refuse_new_flaws(plan.before, plan.after, plan.old_entry(key), entry, may_read)
    return refusals


def unpruned_warnings(plan: Plan) -> list[str]:
    return [f"{kind}/{name} is not pruned: the token may not write it" for kind, name in plan.unpruned]


def _entry_body(proposal: Proposal, at: int) -> bytes:
    try:
        text = proposal.entry_text(at)
        if not text or (len(text) > HCL_BYTES_MAX and text.lstrip().startswith("{")):
            return text.encode() or bytes(proposal.entries[at])
        return orjson.dumps(hcl.loads(text, "The entry", bytes_max=HCL_BYTES_MAX))
    except (orjson.JSONEncodeError, hcl.InvalidText) as error:
        raise BadRequest(str(error)) from None


def redact_refusal(call: Call, refusal: Refusal) -> Refusal:
    """Hides the text of an error that may name a service or an intention of another team."""
    rights = call.caller.may
    is_shared = any(kind in (JwtProvider.KIND, SamenessGroup.KIND) for kind, _ in refusal.keys)
    if is_shared and not refusal.chain and not rights.allows("mesh", "", Access.WRITE):
        why = "other entries still use this one, or conflict with it; a plan with mesh:write names them"
        return refusal._replace(error=InvalidCommand(f"{'/'.join(refusal.keys[0])}: {why}"))
    services = (name for kind, name in refusal.keys if kind.startswith("service-"))
    if not refusal.chain or all(can_read.service_name(call.caller.may, service) for service in services):
        return refusal
    why = "this conflicts with the routes of a service that the token may not read; ask an operator"
    return refusal._replace(error=ImpossibleChain(why))
