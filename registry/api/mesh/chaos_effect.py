"""Reports whether a chaos experiment has injected any faults and, if it has not, the likely reason."""

from collections.abc import Iterator
from functools import partial

from weft.protocol.features import METHOD_REPORTS
from weft.protocol.peers import split_qualified

from ...acl.access import Access
from ...catalog.imported import read_qualified
from ...catalog.tables.experiments import Experiment, decode_fault
from ...catalog.tables.services import CONNECT_PROXY
from ...changes.methods.evidence import Evidence
from ...changes.methods.rules import rules_of_part
from ...changes.methods.warnings import explain_unmatched
from ...config_entries.stop_conditions import parse
from ...mesh.gateways.egress_links import find_egress_link
from ...observe.traffic import compute_in_slices
from ..changes.methods import visible_evidence
from ..http import can_read
from ..http.handling import Call
from .known_services import is_in_catalog, similar_service


async def start_warnings(call: Call, row: Experiment) -> list[str]:
    state = call.parts.log.view()
    watched = (parse(text, "StopIf").watched_service(row.service) for text in row.stop_if)
    if unknown := list(_unknown_names(call, row.service, *_callers(row), *watched)):
        return unknown  # no error, because a service may register later
    text = await _unmatched_path(visible_evidence(call, state, state), row)
    return [text] if text else []


def _callers(row: Experiment) -> tuple[str, ...]:
    match = decode_fault(row.fault).match
    return match.sources if match else ()


def _unknown_names(call: Call, *names: str) -> Iterator[str]:
    """Yields a sentence for each local name that is no service. A hidden one counts as missing."""
    state = call.parts.log.view()
    may_read = partial(can_read.mesh_service, call.caller.may)
    for name in dict.fromkeys(name for name in names if not split_qualified(name)[1]):
        if not (may_read(name) and is_in_catalog(state, name)):
            hides = "" if call.caller.may.allows_all("service", Access.READ) else " that this token may read"
            similar = similar_service(state, may_read, name)
            yield f"no service {name} is registered{hides}" + (
                f"; did you mean {similar}?" if similar else ""
            )
        elif any(entry.service.kind == CONNECT_PROXY for entry in read_qualified(state, name).rows):
            yield f"{name} is a sidecar, which goes by the name of its service"


async def render_effects(call: Call, rows: list[Experiment]) -> list[tuple[int | None, str]]:
    """Returns each experiment's `Injected` (a count of faults, or None if unknown) and `Effect` (a text)."""
    state = call.parts.log.view()
    injections = call.parts.server.injections
    is_any_idle = not all(map(injections.count, rows))
    connected, silent = await call.parts.server.proxies.list_all() if is_any_idle else ((), ())
    uncounted = {
        connection.proxy.service
        for connection in connected
        if METHOD_REPORTS not in connection.proxy.features
    }
    evidence = visible_evidence(call, state, state)
    effects = list[tuple[int | None, str]]()
    for row in rows:
        if count := injections.count(row):
            text = f"Sidecars have reported {count:,} injection{'s' * (count != 1)}."
            effects.append((count, text))
            continue
        gap = ""
        if row.service in uncounted or find_egress_link(state, row.service):
            gap = "Envoy, proxyless gRPC and egress gateways report none"
        elif silent or not injections.is_complete(row, call.parts.writer.now_ms()):
            gap = "the leader lacks some reports"
        text = f"No injection is known ({gap})" if gap else "It has injected nothing"
        why = next(_unknown_names(call, *_callers(row)), "") or await _unmatched_path(evidence, row)
        text += f": {why}" if why else ""
        effects.append((None if gap else 0, text if text.endswith("?") else f"{text}."))
    return effects


async def _unmatched_path(evidence: Evidence, row: Experiment) -> str:
    (rule,) = rules_of_part(row.service, "Fault", decode_fault(row.fault))
    return await compute_in_slices(explain_unmatched(evidence, rule))
