"""What a change does to TCP streams: where they begin to pass unread, and where they are refused."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain

from weft.kernel.ports import with_port

from ...catalog.state import State
from ...catalog.tables.config_entries import CONFIG_ENTRIES, get_config
from ...catalog.tables.intentions import WILDCARD
from ...catalog.tables.seen_calls import SEEN_CALLS
from ...catalog.tables.services import SERVICES_BY_CONNECT, SERVICES_BY_NAME
from ...config_entries.affects import Guards
from ...config_entries.kinds import KINDS
from ...config_entries.service_defaults import ServiceDefaults
from ...discovery_chain.chain import EntryKey
from ...discovery_chain.compile import TCP
from ...measurements.flows import Figures, Flow, Steps
from ...measurements.verdict import intentions_apply
from ...mesh.access import guarded_ports
from ...mesh.ports import default_port_of, ports_of, protocol_of
from ...mesh.tcp_streams import Streams, streams_at
from .finding import Finding, Guarding, Level, States

_FORGEABLE = "this lets callers forge x-forwarded-client-cert at"
MAY_BE_HTTP = "if it serves HTTP, callers can now forge x-forwarded-client-cert at"


def diff_streams(states: States, guarding: Guarding) -> Iterator[Finding | None]:
    """A port without a declared protocol may be that of a database, so it gets only a note."""
    services = _services_of(chain(*(guarding[it] for it in (Guards.STREAM, Guards.PORT, Guards.CALLER))))
    if WILDCARD in services:
        services.update(it.name for it in states[1][CONFIG_ENTRIES].prefix((ServiceDefaults.KIND,)))
    for service in sorted(services):
        for port in (it for it in _ports(states, service) if protocol_of(states[1], service, it) == TCP):
            was, now = (streams_at(it, service, port) for it in states)
            if was is not now is Streams.UNREAD:
                is_lost = was is Streams.REFUSED and _exists(states[0], service)
                said = (Level.WARNING, _FORGEABLE) if is_lost else (Level.OPENED, MAY_BE_HTTP)
                yield Finding(*said, with_port(service, port), service)
        yield None


def measured_stream_findings(
    states: States, keys: Iterable[EntryKey], flows: Iterable[Flow]
) -> Steps[list[Finding]]:
    """The metrics name no protocol and no port. But they count bytes only for TCP streams and long calls."""
    findings: list[Finding] = []
    services, calls_to = _services_of(keys), defaultdict[str, list[Flow]](list)
    for flow in flows:
        for service, _, _ in flow.arrivals:
            if not services.isdisjoint((service, WILDCARD)) and intentions_apply(
                states[0], flow.source, service
            ):
                calls_to[service].append(flow)
        yield
    for service, own in sorted(calls_to.items()):
        ports = {port: [streams_at(it, service, port) for it in states] for port in _ports(states, service)}
        is_unread = all(now is Streams.UNREAD for _, now in ports.values())
        if is_unread and any(_is_http(it.figures) for it in own):
            opened = (port for port, (was, _) in ports.items() if was is Streams.CLEANED)
            findings += (Finding(Level.WARNING, _FORGEABLE, with_port(service, it), service) for it in opened)
        closed = [port for port, (was, now) in ports.items() if was is not now is Streams.REFUSED]
        if closed and any(_may_be_tcp(states[0], it, service) for it in own):
            text = "some calls of the last hour may be TCP streams, which are refused from now on at"
            findings += (Finding(Level.STRICTER, text, with_port(service, it), service) for it in closed)
        yield
    return findings


def _services_of(keys: Iterable[EntryKey]) -> set[str]:
    return {name if KINDS[kind].IS_OF_SERVICE else WILDCARD for kind, name in keys}


def _ports(states: States, service: str) -> list[str]:
    """The declared and the registered ports, with "" for the default port."""
    registered = ports_of(states[1], service)
    names = guarded_ports(states[0], service) | {"", *(it.name for it in registered)}
    return sorted(it for it in names if not it or it != default_port_of(registered))


def _exists(state: State, service: str) -> bool:
    """A new service only inherits the protocol of proxy-defaults, and has never had a call."""
    has_rows = any(state[it].has_prefix((service,)) for it in (SERVICES_BY_NAME, SERVICES_BY_CONNECT))
    return service == WILDCARD or has_rows or bool(get_config(state, ServiceDefaults.KIND, service))


def _is_http(figures: Figures) -> bool:
    has_streams = figures.request_bytes or figures.response_bytes or figures.open
    return figures.requests > figures.bad + figures.refused and not has_streams


def _may_be_tcp(state: State, flow: Flow, service: str) -> bool:
    seen = state[SEEN_CALLS].get((service, flow.source))
    is_grpc = seen and not seen.last_unnamed_ms
    return bool(flow.figures.request_bytes or flow.figures.response_bytes) and not is_grpc
