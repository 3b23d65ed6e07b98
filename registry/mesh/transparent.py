"""The upstreams of a transparent proxy: its declared upstreams, plus the services that it may call."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from weft.protocol.instance_names import service_of
from weft.protocol.peers import split_qualified
from weft.protocol.transparent import TRANSPARENT

from ..catalog.proxy_config import read_transparent
from ..catalog.state import Cluster, State, WatchKey
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_kind
from ..catalog.tables.intentions import INTENTIONS
from ..catalog.tables.services import Proxy, Upstream
from ..catalog.tables.transparent_proxies import WATCH_ADDRESSES
from ..catalog.tables.virtual_addresses import ADDRESSES, ROUTED, virtual_address
from ..config_entries.service_defaults import ServiceDefaults
from ..discovery_chain.compile import compile_chain
from ..intentions.match import decide, source_watch_keys
from .memo import Memo
from .ports import Ports, default_port_of, parse_upstream_name

INFERRED_TARGETS_MAX = 640  # leaves room for declared upstreams within a sidecar's limit of 1,024 targets
_HTTP_PORT = 80  # of a URL that names none


class UpstreamInference:
    def __init__(self, memo: Memo, default_allow: bool) -> None:
        self._memo = memo
        self._default_allow = default_allow

    def add_upstreams(self, state: State, cluster: Cluster, instance_key: str, proxy: Proxy) -> Proxy:
        source = proxy.destination_service
        tables = (cluster, state[ADDRESSES], state[INTENTIONS], state[CONFIG_ENTRIES])
        names = self._memo.get(
            "inferred", source, tables, lambda: self._infer_upstreams(state, cluster, source)
        )
        return self._memo.get(
            "completed", instance_key, (proxy, names), lambda: _with_upstreams(proxy, names)
        )

    def _infer_upstreams(self, state: State, cluster: Cluster, source: str) -> list[str]:
        """Returns the services that `source` may call, as far as their targets fit INFERRED_TARGETS_MAX.
        Services allowed by an intention without wildcards come first, then the oldest virtual addresses."""
        inputs = (cluster, state[ADDRESSES], state[CONFIG_ENTRIES])
        destinations = self._memo.get("destinations", "", inputs, lambda: _destinations(state, cluster))
        allowed = [
            name
            for name, services in destinations.items()
            if not services or any(self._may_call(state, source, service) for service in services)
        ]
        is_named = partial(self._has_exact_intention, state, source)
        allowed.sort(key=lambda name: not any(map(is_named, destinations[name])))
        room = INFERRED_TARGETS_MAX
        return [name for name in allowed if (room := room - max(1, len(destinations[name]))) >= 0]

    def _may_call(self, state: State, source: str, service: str) -> bool:
        allowed, intention = decide(state, source, service, default_allow=self._default_allow)
        return allowed or bool(intention and intention.permissions_json)

    def _has_exact_intention(self, state: State, source: str, service: str) -> bool:
        row = decide(state, source, service, default_allow=self._default_allow).intention
        return row is not None and row.is_exact_match(source, service)


def inference_watch_keys(state: State, proxy: Proxy) -> Iterator[WatchKey]:
    yield WATCH_ADDRESSES
    yield from source_watch_keys(state, proxy.destination_service)
    yield from map(watch_config_kind, ROUTED)


def to_direct_mode(proxy: Proxy) -> Proxy:
    """Keeps only the upstreams with listeners, for a data plane without transparent mode."""
    return replace(
        proxy, mode="", upstreams=tuple(upstream for upstream in proxy.upstreams if upstream.has_listener)
    )


def original_destinations(state: State, proxy: Proxy, row: Upstream, ports: Ports) -> list[str]:
    """The addresses at which the application calls an upstream. `ports` are those of its service."""
    if proxy.mode != TRANSPARENT:
        return []
    real = [at for at, service in read_transparent(proxy.rest_json).addresses.items() if service == row.name]
    virtual = virtual_address(state, row.host)
    defaults = get_config(state, ServiceDefaults.KIND, row.destination)
    only = defaults.virtual_port if isinstance(defaults, ServiceDefaults) else 0
    numbers = _virtual_ports(row.destination_port, ports, only) if virtual else ()
    return [*(f"{virtual}:{number}" if number else virtual for number in numbers), *real]


def _virtual_ports(port: str, ports: Ports, only: int) -> list[int]:
    """Returns the port numbers at a service's virtual IP address that lead to its named port `port`.

    The port "" is the default port. The number 0 stands for every number that no other port has. A number
    that has two names leads nowhere. `only` is the service's VirtualPort.
    """
    names = Counter(
        named_port.port for named_port in ports if named_port.port and not (only and named_port.is_default)
    )
    own = [
        named_port.port
        for named_port in ports
        if names[named_port.port] == 1 and port == ("" if named_port.is_default else named_port.name)
    ]
    if port:
        return [number for number in own if number != only]
    # Once the ports are known, a stray number may be that of a removed port, and must not reach another.
    if only or not names or (not default_port_of(ports) and max(names.values()) == 1):
        return [only]
    return own if _HTTP_PORT in names else [*own, _HTTP_PORT]


def _destinations(state: State, cluster: Cluster) -> dict[str, list[str]]:
    """Maps each service that has a virtual address to the local services that its discovery chain reaches.
    A peer's service maps to an empty list, since its intentions cannot be checked here."""
    services = {}
    for row in sorted(state[ADDRESSES].values(), key=lambda row: row.number):
        name = row.service
        if any((kind, name) in state[CONFIG_ENTRIES] for kind in ROUTED):
            chain = compile_chain(name, cluster.datacenter, partial(get_config, state))
            services[name] = [target.leg.service for target in chain.targets.values() if not target.leg.peer]
        else:
            services[name] = [] if split_qualified(name)[1] else [service_of(name)]
    return services


def _with_upstreams(proxy: Proxy, inferred: list[str]) -> Proxy:
    upstreams = {upstream.name: upstream for upstream in proxy.upstreams}
    for destination in (*read_transparent(proxy.rest_json).addresses.values(), *inferred):
        upstreams.setdefault(destination, parse_upstream_name(destination))
    return replace(proxy, upstreams=tuple(upstreams.values()))
