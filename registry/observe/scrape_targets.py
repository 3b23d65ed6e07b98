"""Builds the target groups for Prometheus's HTTP service discovery, one for each process."""

from collections.abc import Container, Iterable, Iterator

from weft.answers.agent import ScrapeTarget
from weft.kernel.addresses import join_host_port
from weft.protocol.features import APP_METRICS, METRICS

from ..catalog.state import State
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.services import CONNECT_PROXY, SERVICES, Service, get_instance, instance_key
from ..cluster.servers import HTTPS_META, registered_servers
from .proxies import ConnectedProxy

AGENT_HTTPS_META = "weft-https-port"


def agent_meta(address: str, client_address: str, https_port: int) -> dict[str, str]:
    """Returns node metadata with the agent's HTTPS port, or {} if that port is not reachable at `address`."""
    is_reachable = https_port and client_address in (address, "::" if ":" in address else "0.0.0.0")
    return {AGENT_HTTPS_META: str(https_port)} if is_reachable else {}


class ScrapedApplications:
    """The instances whose sidecars have --metrics-path, as far as this server has seen.

    Only a connected sidecar tells that. Its application must stay a target while it changes its server, or
    while only its agent reaches it.
    """

    def __init__(self) -> None:
        self._keys: set[str] = set()

    def update(self, state: State, connected: Iterable[ConnectedProxy]) -> frozenset[str]:
        """Returns the keys that the credentials of these sidecars name."""
        for key, connection in _newest_by_key(connected).items():
            if APP_METRICS in connection.proxy.features:
                self._keys.add(key)
            else:
                self._keys.discard(key)
        self._keys = {key for key in self._keys if get_instance(state, key)}
        return frozenset(self._keys)


def target_groups(
    state: State,
    connected: Iterable[ConnectedProxy],
    plain_host: str,
    applications: Container[str],
    *,
    use_agents: bool,
) -> Iterator[ScrapeTarget]:
    """Yields a scrape target per server, agent and sidecar, and for each of the `applications`. A server
    without HTTPS is at `plain_host`, which happens in `weft dev`."""
    servers: dict[str, str] = {}
    for row in sorted(registered_servers(state), key=lambda registered: not registered.alive):
        if row.server_id:
            https = row.address(HTTPS_META)
            servers[row.node.name] = f"https://{https}" if https else f"http://{plain_host}"
            yield _process_target("weft-server", row.node, servers[row.node.name])
    agents: dict[tuple[str, str], str] = {}  # each agent's base URL, by node name and service address
    if use_agents:
        for node in state[NODES].values():
            if origin := _agent_origin(node):
                agents[node.name, node.address] = agents[node.name, ""] = origin
                yield _process_target("weft-agent", node, origin)
    newest = _newest_by_key(connected)
    # A disconnected sidecar stays a target, so that its `up` metric is 0.
    any_server = next(iter(servers.values()), "")
    for proxy in state[SERVICES].values():
        if proxy.kind == CONNECT_PROXY or proxy.is_gateway:
            keys = credential_keys(proxy)
            subscriber = next((newest[key] for key in keys if key in newest), None)
            if subscriber and METRICS not in subscriber.proxy.features:
                continue
            server = servers.get(subscriber.server, any_server) if subscriber else any_server
            if origin := agents.get((proxy.node, proxy.address), server):
                job = "weft-gateway" if proxy.is_gateway else "weft-sidecar"
                yield _instance_target(job, proxy, origin, "/v1/agent/metrics/sidecar")
                if proxy.connects_to and any(key in applications for key in keys):
                    yield _instance_target(proxy.connects_to, proxy, origin, "/v1/agent/metrics/application")


def _newest_by_key(connected: Iterable[ConnectedProxy]) -> dict[str, ConnectedProxy]:
    by_age = sorted(connected, key=lambda connection: connection.proxy.since_ms)
    return {connection.proxy.instance_key: connection for connection in by_age}


def _agent_origin(node: Node) -> str:
    port = node.meta.get(AGENT_HTTPS_META, "")
    return f"https://{join_host_port(node.address, int(port))}" if port.isdecimal() else ""


def credential_keys(row: Service) -> tuple[str, str]:
    """Returns the instance keys that a sidecar's credential may name: its application's, or its own."""
    beside = row.proxy.destination_service_id if row.proxy else ""
    return instance_key(row.datacenter, row.node, beside or row.id), row.instance_key


def _process_target(job: str, node: Node, origin: str) -> ScrapeTarget:
    name = f"{node.datacenter}/{node.name}"
    labels = {"job": job, "instance": name, "datacenter": node.datacenter, "node": node.name}
    return _target_group(origin, "/v1/agent/metrics", labels | {"__param_format": "prometheus"})


def _instance_target(job: str, row: Service, origin: str, path: str) -> ScrapeTarget:
    labels = {
        "job": job,
        "instance": credential_keys(row)[0],
        "datacenter": row.datacenter,
        "node": row.node,
        "service": row.connects_to or row.name,
        "__param_instance": row.instance_key,
    }
    return _target_group(origin, path, labels)


def _target_group(origin: str, path: str, labels: dict[str, str]) -> ScrapeTarget:
    scheme, _, address = origin.partition("://")
    return {"targets": [address], "labels": labels | {"__scheme__": scheme, "__metrics_path__": path}}
