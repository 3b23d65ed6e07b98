"""Upgrade check: finds callers that reach a peer by a local name whose intentions restrict them."""

from collections.abc import Iterator
from urllib.parse import quote

from weft.answers import Json
from weft.answers.traffic import Proxies
from weft.api_client.client import ApiClient
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.releases import THIS_RELEASE, release_of

from .finding import UpgradeFinding


def check_ways_to_peers(api: ApiClient) -> Iterator[UpgradeFinding]:
    entries: list[Json] = api.get("/v1/mesh/entries")
    if not any(map(_names_peer, entries)):
        return
    proxies: Proxies = api.get("/v1/mesh/proxies")
    running = [proxy for proxy in proxies["Proxies"] if proxy["State"] != "absent"]
    for caller in sorted({proxy["Service"] for proxy in running}):
        own = [proxy for proxy in running if proxy["Service"] == caller]
        can_check = all(
            proxy["DataPlane"] == "weft" and release_of(proxy["Version"]) == THIS_RELEASE for proxy in own
        )
        crossings = api.get(f"/v1/mesh/proxy/{quote(caller, safe='')}")["Crossings"]
        upstreams = [name for name in crossings if not split_qualified(name)[1]]
        for owner, target in sorted(set(_owners(entries, upstreams))):
            yield from _check_caller(api, caller, owner, target, can_check=can_check)


def _names_peer(value: object) -> bool:
    if isinstance(value, dict):
        is_named = value.get("Peer") or value.get("SamenessGroup") or value.get("DefaultForFailover")
        return bool(is_named) or any(map(_names_peer, value.values()))
    return isinstance(value, list) and any(map(_names_peer, value))


def _owners(documents: list[Json], upstreams: list[str]) -> Iterator[tuple[str, str]]:
    """Yields each local name whose decision will hold on a way of these upstreams, and where that leads."""
    from registry.config_entries.kinds import entry_from_json
    from registry.config_entries.sameness import SamenessGroup
    from registry.discovery_chain.compile import compile_chain
    from registry.mesh.peer_ways import ways_to_peers

    entries = {(row["Kind"], row["Name"]): entry_from_json(row) for row in documents if upstreams}
    groups = [entry for entry in entries.values() if isinstance(entry, SamenessGroup)]
    for name in upstreams:
        chain = compile_chain(name, "", lambda *key: entries.get(key), groups=groups)
        for way in ways_to_peers(chain, lambda *key: entries.get(key)):
            if way.owner:
                yield way.owner, qualified(way.leg.service, way.leg.peer)


def _check_caller(
    api: ApiClient, caller: str, service: str, target: str, *, can_check: bool
) -> Iterator[UpgradeFinding]:
    if api.get("/v1/connect/intentions/check", source=caller, destination=service)["Allowed"]:
        return
    name = f"{caller} => {service}"
    lost = f"{caller} will no longer reach {target} by way of {service}"
    matching = api.get("/v1/connect/intentions/match", by="source", name=caller)[caller]
    deciding = next((row for row in matching if row["DestinationName"] in (service, "*")), None)
    if deciding is None:
        remedy = f"if it must, run: weft intention create {caller} {service}"
        yield UpgradeFinding("failover", name, f"{lost}, which the default denies to it; {remedy}")
    elif any(permission.get("JWT") for permission in deciding.get("Permissions") or ()):
        remedy = f"if it must, require the JWT for all of {service}, or call {target} by name"
        yield UpgradeFinding("failover", name, f"{lost}, because a permission has a JWT; {remedy}")
    elif deciding.get("Permissions") and not can_check:
        remedy = f"give it sidecars of {THIS_RELEASE} before you upgrade the servers"
        yield UpgradeFinding(
            "failover", name, f"{lost}, because its proxies cannot check permissions; {remedy}"
        )
    elif deciding.get("Permissions"):
        text = f"the permissions of {name} will also hold for the requests that go on to {target}"
        yield UpgradeFinding("failover", name, text, blocks=False)
