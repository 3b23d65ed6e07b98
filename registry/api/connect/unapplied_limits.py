"""Finds the limits that a write adds, and that a connected Envoy or gRPC server would run without."""

from collections.abc import Collection
from contextlib import suppress
from functools import partial

from weft.protocol.features import XDS_FEATURES

from ...changes.access.finding import AccessFinding, Level, States
from ...changes.warnings import gaps_in
from ...config_entries.inbound import ServiceRateLimits
from ...config_entries.service_defaults import ServiceDefaults
from ...discovery_chain.chain import EntryKey
from ...errors import NotFound
from ...mesh.compile import ProxyCompiler, Settings
from ...observe.traffic import compute_in_slices
from ..http.handling import Call
from .warnings import xds_proxies


async def unapplied_limits(call: Call, states: States, keys: Collection[EntryKey]) -> list[AccessFinding]:
    services = {name for kind, name in keys if kind in (ServiceDefaults.KIND, ServiceRateLimits.KIND)}
    if not services:
        return []
    compiler = ProxyCompiler(Settings(call.parts.default_allow))
    find_gaps = call.parts.server.find_xds_gaps
    findings = []
    for (service, plane), instance in (await xds_proxies(call)).items():
        if service not in services:
            continue
        view = partial(compiler.resources, instance_key=instance, features=XDS_FEATURES)
        with suppress(NotFound):
            old, new = await compute_in_slices(gaps_in(states, view, plane, find_gaps))
            known = {limit for gap in old for limit in gap.limits}
            for limit in sorted({limit for gap in new for limit in gap.limits} - known):
                text = f"this sets {limit}, which {plane.value} does not apply, for"
                findings.append(AccessFinding(Level.WARNING, text, service, service))
    return findings
