"""Reads the body of a plan or an apply, and plans it with the caller's rights."""

import zlib
from functools import partial

import msgspec
import orjson

from weft.kernel import hcl
from weft.kernel.change_limits import BYTES_MAX, ENTRIES_MAX
from weft.kernel.hcl_lines import line_of
from weft.kernel.text import body_as_utf8, with_lf

from ...acl.access import Access
from ...catalog import rules
from ...catalog.cross_table.entry_sets import Refusal, Write
from ...catalog.state import State
from ...catalog.tables.changes import OWNERSHIPS
from ...changes.plan import Plan, Problem, plan_of, problems_of, read_entries
from ...config_entries.entry import Entry
from ...config_entries.ingress_gateways import InlineCertificate
from ...config_entries.kinds import KINDS
from ...errors import ImpossibleChain
from ...measurements.flows import Steps
from ..connect.config_permission import may, may_create, require, require_write
from ..http import read_rights
from ..http.errors import BadRequest, TooMuch
from ..http.handling import Call

HCL_BYTES_MAX = 32 * 1024  # the server parses one text in one step, at about 1 ms per KiB
_GZIP = b"\x1f\x8b"


class Proposal(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    entries: list[msgspec.Raw]  # each is an object, or a string of HCL or JSON
    owner: str = ""
    prune: bool = False
    since: int | None = None
    watch: str = ""
    accept_denials: bool = False

    def text(self, at: int) -> str:
        """The entry's source, or "" if it came as an object."""
        raw = bytes(self.entries[at])
        try:
            return with_lf(orjson.loads(raw)) if raw.startswith(b'"') else ""
        except orjson.JSONDecodeError as error:
            raise BadRequest(f"Entries[{at}]: {error}") from None

    def line(self, problem: Problem) -> int:
        text = self.text(problem.at) if problem.at is not None else ""
        return line_of(text, problem.field) if 0 < len(text) <= HCL_BYTES_MAX else 0


def read_proposal(call: Call) -> Proposal:
    """The body may be a gzip file, so that a large folder passes agents and followers like any request."""
    if not any(may_create(call.caller.may, kind) for kind in KINDS):
        raise call.caller.denied("service:write")
    try:
        body = call.body
        if body.startswith(_GZIP):
            body = zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(body, BYTES_MAX + 1)
        proposal = msgspec.json.decode(body_as_utf8(body), type=Proposal) if len(body) <= BYTES_MAX else None
    except (zlib.error, msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"Request decode failed: {str(error)[:200]}") from None
    if proposal is None or len(proposal.entries) > ENTRIES_MAX:
        raise TooMuch(f"a plan takes at most {ENTRIES_MAX:,} entries and {BYTES_MAX:,} bytes; split it")
    if proposal.owner or proposal.prune:
        rules.name("Owner", proposal.owner)
    return proposal


def planned(call: Call, state: State, proposal: Proposal) -> Steps[Plan | list[Problem]]:
    """Raises PermissionDenied unless the caller may write every entry."""

    def prepare(entry: Entry) -> Entry:
        require_write(call.caller, entry)
        keys = call.parts.server.certificate_keys
        return keys.sealed(state, entry) if isinstance(entry, InlineCertificate) else entry

    bodies = (_body(proposal, at) for at in range(len(proposal.entries)))
    admit = partial(require, call.caller, access=Access.WRITE)
    is_typed = len(proposal.entries) == 1 and bool(proposal.text(0))  # as in the UI; nobody repeats that
    writes, problems = yield from read_entries(
        state, bodies, proposal.owner, admit, prepare, takes_canary=is_typed
    )
    if problems:
        return problems
    wanted = {it.key for it in writes}
    for row in state[OWNERSHIPS].values() if proposal.prune else ():
        key = row.kind, row.name
        if row.owner == proposal.owner and key not in wanted and may(call.caller.may, *key, Access.WRITE):
            writes.append(Write(key))
        yield
    plan = yield from plan_of(state, writes)
    for problem in problems_of(plan, (readable(call, it) for it in plan.refusals)):
        problems.append(problem)
        yield
    return list(dict.fromkeys(problems)) or plan


def _body(proposal: Proposal, at: int) -> bytes:
    try:
        text = proposal.text(at)
        if not text or (len(text) > HCL_BYTES_MAX and text.lstrip().startswith("{")):
            return text.encode() or bytes(proposal.entries[at])
        return orjson.dumps(hcl.loads(text, "The entry", bytes_max=HCL_BYTES_MAX))
    except (orjson.JSONEncodeError, hcl.InvalidText) as error:
        raise BadRequest(str(error)) from None


def readable(call: Call, refusal: Refusal) -> Refusal:
    """Hides the text of an error in a discovery chain that has a service of another team."""
    services = (name for kind, name in refusal.keys if kind.startswith("service-"))
    if not refusal.chain or all(read_rights.service_name(call.caller.may, it) for it in services):
        return refusal
    why = "this conflicts with the routes of a service that the token may not read; ask an operator"
    return refusal._replace(error=ImpossibleChain(why))
