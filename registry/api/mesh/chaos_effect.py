"""Reports whether a chaos experiment has injected any faults and, if it has not, the likely reason."""

from functools import partial

from weft.protocol.features import METHOD_REPORTS

from ...catalog.tables.experiments import Experiment, decode_fault
from ...changes.methods.evidence import Evidence
from ...changes.methods.rules import rules_of_part
from ...changes.methods.warnings import explain_unmatched
from ...mesh.gateways.egress_links import find_egress_link
from ...observe.traffic import compute_in_slices
from ..changes.methods import visible_evidence
from ..http import can_read
from ..http.handling import Call
from .known_services import is_in_catalog, similar_service


async def start_warnings(call: Call, row: Experiment) -> list[str]:
    state = call.parts.log.view()
    if not is_in_catalog(state, row.service):  # no error, because the service may register later
        similar = similar_service(state, partial(can_read.mesh_service, call.caller.may), row.service)
        hint = f"; did you mean {similar}?" if similar else ""
        return [f"no service {row.service} is registered{hint}"]
    text = await _unmatched_path(visible_evidence(call, state, state), row)
    return [text] if text else []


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
        why = await _unmatched_path(evidence, row)
        effects.append((None if gap else 0, f"{text}: {why}." if why else f"{text}."))
    return effects


async def _unmatched_path(evidence: Evidence, row: Experiment) -> str:
    (rule,) = rules_of_part(row.service, "Fault", decode_fault(row.fault))
    return await compute_in_slices(explain_unmatched(evidence, rule))
