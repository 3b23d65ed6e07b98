"""Finds the ports at which a change lets TCP streams pass uninspected, or begins to refuse them."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain

from weft.kernel.steps import Steps
from weft.protocol.ports import with_port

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
from ...measurements.flows import Figures, Flow
from ...measurements.verdict import intentions_apply
from ...mesh.access import guarded_ports
from ...mesh.ports import default_port_of, ports_of, protocol_of
from ...mesh.tcp_streams import Streams, streams_at
from .finding import AccessFinding, Guarding, Level, States

_FORGEABLE = "this lets callers forge x-forwarded-client-cert at"
MAY_BE_HTTP = "if it serves HTTP, callers can now forge x-forwarded-client-cert at"


def diff_streams(states: States, guarding: Guarding) -> Iterator[AccessFinding | None]:
    """Reports the ports that now pass TCP uninspected, so that callers could forge identity headers.

    It warns if the port of an existing service refused TCP before. A port that had no declared protocol may
    be that of a database, so it gets only a note.
    """
    services = _services_of(chain(*(guarding[kind] for kind in (Guards.STREAM, Guards.PORT, Guards.CALLER))))
    if WILDCARD in services:
        services.update(row.name for row in states.after[CONFIG_ENTRIES].prefix((ServiceDefaults.KIND,)))
    for service in sorted(services):
        for port in _ports(states, service):
            if protocol_of(states.after, service, port) != TCP:
                continue
            was, now = (streams_at(state, service, port) for state in states)
            if now is not Streams.UNREAD or was is now:
                continue
            if was is Streams.REFUSED and _exists(states.before, service):
                yield AccessFinding(Level.WARNING, _FORGEABLE, with_port(service, port), service)
            else:
                yield AccessFinding(Level.OPENED, MAY_BE_HTTP, with_port(service, port), service)
        yield None


def measured_stream_findings(
    states: States, keys: Iterable[EntryKey], flows: Iterable[Flow]
) -> Steps[list[AccessFinding]]:
    """Uses measured traffic to report HTTP ports that lose inspection, and TCP streams that will be refused.

    The metrics include no protocol and no port. The protocol is inferred from the byte counts, which exist
    only for TCP streams and long calls.
    """
    changed = _services_of(keys)
    flows_to = defaultdict[str, list[Flow]](list)
    for flow in flows:
        for service, _, _ in flow.arrivals:
            is_changed = service in changed or WILDCARD in changed
            if is_changed and intentions_apply(states.before, flow.source, service):
                flows_to[service].append(flow)
        yield
    findings: list[AccessFinding] = []
    for service, own in sorted(flows_to.items()):
        findings += _findings_for_flows(states, service, own)
        yield
    return findings


def _findings_for_flows(states: States, service: str, flows: list[Flow]) -> Iterator[AccessFinding]:
    ports = _ports(states, service)
    was = {port: streams_at(states.before, service, port) for port in ports}
    now = {port: streams_at(states.after, service, port) for port in ports}
    is_unread = all(streams is Streams.UNREAD for streams in now.values())
    if is_unread and any(_is_http(flow.figures) for flow in flows):
        for port in ports:
            if was[port] is Streams.CLEANED:
                yield AccessFinding(Level.WARNING, _FORGEABLE, with_port(service, port), service)
    closed = [port for port in ports if now[port] is Streams.REFUSED and was[port] is not Streams.REFUSED]
    if closed and any(_may_be_tcp(states.before, flow, service) for flow in flows):
        text = "some calls of the last hour may be TCP streams, which are refused from now on at"
        for port in closed:
            yield AccessFinding(Level.STRICTER, text, with_port(service, port), service)


def _services_of(keys: Iterable[EntryKey]) -> set[str]:
    return {name if KINDS[kind].IS_OF_SERVICE else WILDCARD for kind, name in keys}


def _ports(states: States, service: str) -> list[str]:
    """The declared and the registered ports, with "" for the default port."""
    registered = ports_of(states.after, service)
    names = guarded_ports(states.before, service) | {"", *(port.name for port in registered)}
    return sorted(name for name in names if not name or name != default_port_of(registered))


def _exists(state: State, service: str) -> bool:
    """Whether the service has instances or a service-defaults entry. The wildcard always exists.

    A new service only inherits the protocol of proxy-defaults, and has never had a call.
    """
    has_rows = any(state[index].has_prefix((service,)) for index in (SERVICES_BY_NAME, SERVICES_BY_CONNECT))
    return service == WILDCARD or has_rows or bool(get_config(state, ServiceDefaults.KIND, service))


def _is_http(figures: Figures) -> bool:
    has_streams = figures.request_bytes or figures.response_bytes or figures.open
    return figures.requests > figures.bad + figures.refused and not has_streams


def _may_be_tcp(state: State, flow: Flow, service: str) -> bool:
    seen = state[SEEN_CALLS].get((service, flow.source))
    is_grpc = seen and not seen.last_unnamed_ms
    return bool(flow.figures.request_bytes or flow.figures.response_bytes) and not is_grpc
