"""The fleet's events in which the leader judges a canary of an ordinary service."""

import asyncio
import time
from collections import Counter

from registry.config_entries.canary import ACTIVE, PROMOTED, ROLLED_BACK
from weft.kernel.outcomes import NO_GRPC_STATUS
from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement, Observation
from weft.protocol.findings import Kind

from ..errors import LoadFailed
from .fleet import PATIENCE_S, Fleet, Json
from .sidecar import Sidecar

CALLS = 36  # of each calling instance to each version in a report; it divides evenly among the instances
LATENCY_BUCKET = 40
POLL_S = 0.25


async def bad_canary(fleet: Fleet) -> Json:
    """A canary fails half of its calls"""
    seconds, status = await _run(fleet, fleet.canaries[0], failing=0.5)
    findings = status["History"][-1].get("Findings", ())
    has_failed = any(finding["Kind"] == Kind.FAILED and not finding.get("Doubt") for finding in findings)
    if status["Phase"] != ROLLED_BACK or not has_failed:
        raise LoadFailed(f"the bad canary was not rolled back for its failures: {status['History'][-1]}")
    return {"rolled back": seconds}


async def good_canary(fleet: Fleet) -> Json:
    """A healthy canary takes two steps of 10 s"""
    seconds, status = await _run(fleet, fleet.canaries[1], failing=0)
    if status["Phase"] != PROMOTED:
        raise LoadFailed(f"the good canary was not promoted: {status['History'][-1]}")
    return {"promoted": seconds}


async def _run(fleet: Fleet, service: str, failing: float) -> tuple[float, Json]:
    """Returns the seconds until the canary has ended, and its status. Raises LoadFailed."""
    cluster = fleet.cluster
    subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
    await cluster.ask(
        "config", {"Kind": "service-resolver", "Name": service, "DefaultSubset": "v1", "Subsets": subsets}
    )
    canary = {"Kind": "service-canary", "Name": service, "ServiceSubset": "v2"}
    await cluster.ask("config", canary | {"Steps": [50, 100], "Interval": "10s"})
    began = time.monotonic()
    _report_versions(fleet, service, {"v1": 0, "v2": failing})
    try:
        while (seconds := time.monotonic() - began) < PATIENCE_S:
            status = (await cluster.json(f"config/service-canary/{service}")).get("Status")
            if status and status["Phase"] not in ACTIVE:
                return round(seconds, 2), status
            await asyncio.sleep(POLL_S)
    finally:
        for sidecar in fleet.sidecars:
            sidecar.own_report = None
    raise LoadFailed(f"the canary of {service} still ran after {PATIENCE_S:g} s")


def _report_versions(fleet: Fleet, service: str, failing: dict[str, float]) -> None:
    """Has both sides report the same calls to each version, of which the share `failing` fails."""
    callers = [sidecar for sidecar in fleet.sidecars if service in sidecar.service.calls]
    for caller in callers:
        sent = [_calls(Measurement.SIDE_OUTBOUND, service, CALLS, share) for share in failing.values()]
        for calls, subset in zip(sent, failing, strict=True):
            calls.target = f"{subset}.{service}.default.default.dc1"
        _replace_calls(caller, sent)
    sources = Counter(caller.service.name for caller in callers)
    instances = fleet.instances_of(service)
    sizes = Counter(instance.subset for instance in instances)
    for instance in instances:
        each = CALLS // sizes[instance.subset]
        received = [
            _calls(Measurement.SIDE_INBOUND, source, count * each, failing[instance.subset])
            for source, count in sources.items()
        ]
        _replace_calls(instance, received)


def _calls(side: Measurement.Side.ValueType, peer: str, count: int, failing: float) -> Measurement:
    failed = round(count * failing)
    ended = [
        Ended(status_class=status_class, grpc_status=NO_GRPC_STATUS, requests=requests)
        for status_class, requests in ((2, count - failed), (5, failed))
    ]
    histogram = count.to_bytes(4, "little")
    return Measurement(side=side, peer=peer, ended=ended, fine_latency=histogram, fine_first=LATENCY_BUCKET)


def _replace_calls(sidecar: Sidecar, new: list[Measurement]) -> None:
    replaced = {(calls.side, calls.peer) for calls in new}
    report = Observation(measurements=sidecar.service.report.measurements)
    kept = [calls for calls in report.measurements.calls if (calls.side, calls.peer) not in replaced]
    del report.measurements.calls[:]
    report.measurements.calls.extend([*kept, *new])
    sidecar.own_report = report
