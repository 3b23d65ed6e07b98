"""What the server holds beside the reporting mesh: further instances, keys and tokens, and files to apply."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypedDict

from ..registry_clients import Http
from ..reporting_mesh import Plan

Json = dict[str, Any]

INSTANCES = 4  # of a service, beside the one that reports
KEYS = 20  # of a service
_HOSTS_PER_NET = 250


class Names(TypedDict):
    caller: str
    callee: str
    accessor: str  # of a token that no command needs
    change: int  # the number of the last change of config entries


async def fill(lane: Http, mesh: Plan) -> str:
    """There are as many nodes as services. Returns the accessor of a token. Raises LoadFailed."""
    token = b""
    for number, name in enumerate(mesh):
        keys = [{"KV": {"Verb": "set", **_key(f"config/{name}/{key}")}} for key in range(KEYS)]
        await lane.put("/v1/txn", [*_instances(mesh, name, number), *keys])
        await lane.put("/v1/acl/policy", {"Name": name, "Rules": _rules(name)})
        grants = {"Policies": [{"Name": name}], "ServiceIdentities": [{"ServiceName": name}]}
        token = await lane.put("/v1/acl/token", grants)
    return str(json.loads(token)["AccessorID"])


def _instances(mesh: Plan, name: str, number: int) -> Iterator[Json]:
    called = [edge.destination for edge in mesh[name] if edge.source == name]
    upstreams = [{"DestinationName": other, "LocalBindPort": 5000 + at} for at, other in enumerate(called)]
    for copy in range(INSTANCES):
        host = (number * INSTANCES + copy) % len(mesh)
        node = f"node-{host}"
        address = f"127.1.{host // _HOSTS_PER_NET}.{host % _HOSTS_PER_NET + 1}"
        service = {"ID": name, "Service": name, "Port": 9000 + number, "Meta": {"version": f"v{copy % 2}"}}
        proxy = {"DestinationServiceName": name, "DestinationServiceID": name, "Upstreams": upstreams}
        sidecar = {"Service": f"{name}-sidecar-proxy", "Kind": "connect-proxy", "Port": 21_000 + number}
        check = {"Node": node, "CheckID": name, "Name": "up", "Status": "passing", "ServiceID": name}
        yield {"Node": {"Verb": "set", "Node": {"Node": node, "Address": address}}}
        yield {"Service": {"Verb": "set", "Node": node, "Service": service}}
        yield {"Service": {"Verb": "set", "Node": node, "Service": sidecar | {"Proxy": proxy}}}
        yield {"Check": {"Verb": "set", "Check": check}}


def write_files(home: Path, mesh: Plan, callee: str) -> None:
    """`mesh` gets two entries for each service. Its intentions admit one more caller than the server's."""
    folder = home / "mesh"
    folder.mkdir()
    subsets = {version: {"Filter": f"Service.Meta.version == {version}"} for version in ("v0", "v1")}
    entries: list[Json] = [{"Kind": "service-resolver", "Name": callee, "Subsets": subsets}]
    for name, edges in mesh.items():
        actions = {edge.source: edge.fate for edge in edges if edge.destination == name} | {"monitor": "ok"}
        sources = [
            {"Name": source, "Action": "deny" if fate == "denied" else "allow"}
            for source, fate in actions.items()
        ]
        entries += [_defaults(name), {"Kind": "service-intentions", "Name": name, "Sources": sources}]
    for entry in entries:
        (folder / f"{entry['Kind']}-{entry['Name']}.json").write_text(json.dumps(entry))
    (home / "one.json").write_text(json.dumps(_defaults("single")))
    (home / "rules.hcl").write_text(_rules("single"))
    (home / "keys.json").write_text(json.dumps([_key(f"imported/{name}") for name in mesh]))


def _defaults(name: str) -> Json:
    return {"Kind": "service-defaults", "Name": name, "Protocol": "grpc"}


def _key(name: str) -> Json:
    return {"key": name, "value": "dmFsdWU="}


def _rules(name: str) -> str:
    return f'key_prefix "config/{name}/" {{ policy = "read" }}'
