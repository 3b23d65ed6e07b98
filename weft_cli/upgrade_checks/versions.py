"""Finds the servers, agents, proxies and peers that are too old to run beside this release."""

from collections.abc import Iterator

from weft.answers import Json
from weft.answers.peering import Peering
from weft.answers.traffic import Proxies
from weft.api_client.client import ApiClient, ApiError
from weft.protocol.releases import PREVIOUS_RELEASE, is_too_old, too_old

from ..client.suggestions import SIDECAR
from .finding import UpgradeFinding


def _check_version(kind: str, name: str, version: str) -> Iterator[UpgradeFinding]:
    if is_too_old(version):
        yield UpgradeFinding(kind, name, too_old(f"{kind} {name}", version))


def _members(api: ApiClient, role: str) -> list[Json]:
    return [member for member in api.get("/v1/agent/members") if member["Tags"]["role"] == role]


def check_servers(api: ApiClient) -> Iterator[UpgradeFinding]:
    for server in _members(api, "consul"):
        if server["Name"] == "(unknown)":  # its `build` is that of the server that answers
            text = f"the server at {server['Addr']} has not registered its version; start or remove it"
            yield UpgradeFinding("unchecked", server["Addr"], text)
        else:
            yield from _check_version("server", server["Name"], server["Tags"].get("build", ""))


def check_agents(api: ApiClient) -> Iterator[UpgradeFinding]:
    # An agent without a join token is no member, but its node has its version too.
    metas = {node["Node"]: node["Meta"] or {} for node in api.get("/v1/catalog/nodes")}
    members = {member["Name"] for member in _members(api, "node")}
    for name, meta in metas.items():
        if name in members or "weft-version" in meta:
            yield from _check_version("agent", name, meta.get("weft-version", ""))
    for name in sorted(members - metas.keys()):
        yield _stopped("agent", name)


def check_proxies(api: ApiClient) -> Iterator[UpgradeFinding]:
    response: Proxies = api.get("/v1/mesh/proxies")
    for server in response["Silent"]:
        yield UpgradeFinding(
            "unchecked", server, f"cannot check the proxies at server {server}: it does not answer"
        )
    has_absent = any(proxy["State"] == "absent" for proxy in response["Proxies"])
    running = _running_instances(api) if has_absent else set()
    for proxy in response["Proxies"]:
        name = proxy["Instance"]
        if proxy["State"] != "absent":
            is_sidecar = proxy["DataPlane"] == "weft"  # Envoy and gRPC get their rules from an agent
            if is_sidecar:
                yield from _check_version("proxy", name, proxy["Version"])
        elif name.partition("/")[2] in running:
            text = f"cannot check proxy {name}: it is connected to no server, though its instance is healthy"
            yield UpgradeFinding("unchecked", name, f"{text}; see: weft doctor")
        else:
            yield _stopped("proxy", name)


def _running_instances(api: ApiClient) -> set[str]:
    """Returns `node/id` of each instance that has checks, with none of its or its proxy's critical."""
    checked = set[str]()
    failing = set[str]()
    failed_nodes = set[str]()
    for check in api.get("/v1/health/state/any"):
        instance = f"{check['Node']}/{check['ServiceID'].removesuffix(SIDECAR)}"
        checked.add(instance)
        if check["Status"] == "critical" and check["ServiceID"]:
            failing.add(instance)
        elif check["Status"] == "critical":
            failed_nodes.add(check["Node"])
    return {instance for instance in checked - failing if instance.partition("/")[0] not in failed_nodes}


def _stopped(kind: str, name: str) -> UpgradeFinding:
    text = f"{kind} {name} is not connected, so its version is unknown"
    return UpgradeFinding(kind, name, f"{text}; start it only with {PREVIOUS_RELEASE} or later", blocks=False)


def check_peers(api: ApiClient) -> Iterator[UpgradeFinding]:
    try:
        peerings: list[Peering] = api.get("/v1/peerings")
    except ApiError as error:
        if error.status == 400:  # the servers run with --no-peering
            return
        raise
    for peering in peerings:
        name = peering["Name"]
        link = peering["Link"]
        if peering["State"] in ("PENDING", "TERMINATED"):
            continue
        if "Version" in link or peering["State"] == "ACTIVE":
            yield from _check_version("peer", name, link.get("Version", ""))
        else:
            why = link["LastError"] or "it has not connected yet"
            yield UpgradeFinding("unchecked", name, f"cannot check peer {name}: {why}")
