"""Finds the mesh's instances in a lookup and gives them mesh addresses, for `--mesh-discovery`. Sans-IO.

An entry is an instance as /v1/health/service or /v1/catalog/service shows it to the application. Nothing is
added to it but the failing checks of its sidecar.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from weft.protocol.peers import qualified
from weft.protocol.rows import Row, likeness_of
from weft.protocol.supervised import is_job

from .addresses import Move, moved_meta, moved_tagged, moved_tags

Entry = Mapping[str, Any]
Sidecars = Mapping[tuple[str, str], Entry]
"""The entry of each sidecar, by its node and its instance's id. The id is "" if the sidecar names none."""
Owners = Mapping[tuple[str, str, int], Entry]
"""The entry of each instance that has a sidecar, by its node, its address and each of its ports."""

PASSING = "passing"
CRITICAL = "critical"
_BEST_FIRST = (PASSING, "warning", CRITICAL)
_OF_THE_SERVICE = ("ID", "Address", "Port", "Ports", "Tags", "Meta", "TaggedAddresses")


class Found(NamedTuple):
    """An entry whose instance is in the mesh."""

    id: str
    row: Row
    numbers: tuple[int, ...]  # of the ports that `row` names
    sidecar: Entry
    health_index: int  # when its health last changed; 0 if it is critical


class Target(NamedTuple):
    """Where a service fails over to."""

    service: str
    peer: str
    filter: str


def parts_of(entry: Entry) -> tuple[Entry, Entry]:
    """Returns the node and the service, with the keys of /v1/health/service."""
    if "Service" in entry:
        return entry["Node"], entry["Service"]
    service = {key: entry[f"Service{key}"] for key in _OF_THE_SERVICE if f"Service{key}" in entry}
    return entry, service | {"Service": entry["ServiceName"]}


def status_of(entry: Entry) -> str:
    return max(map(_status_of_check, entry.get("Checks", ())), key=_BEST_FIRST.index, default=PASSING)


def read_sidecars(entries: Iterable[Entry]) -> Sidecars:
    """Reads an answer of /v1/health/connect. Gateways and native instances are no sidecars."""
    worst_first = sorted(entries, key=lambda entry: -_BEST_FIRST.index(status_of(entry)))
    return {
        (entry["Node"]["Node"], entry["Service"]["Proxy"].get("DestinationServiceID", "")): entry
        for entry in worst_first
        if entry["Service"].get("Kind") == "connect-proxy"
    }


def may_have_owner(entries: Iterable[Entry], sidecars: Sidecars) -> bool:
    """Whether `find` needs the service's other instances."""
    nodes = {node for node, _ in sidecars}
    without_sidecar = (entry for entry in entries if _sidecar_of(entry, sidecars) is None)
    return any(node["Node"] in nodes for node, _ in map(parts_of, without_sidecar))


def may_have_job(entries: Iterable[Entry]) -> bool:
    return any(not service["Port"] for _, service in map(parts_of, entries))


def without_jobs(entries: Iterable[Entry], instances: Iterable[Entry]) -> list[Entry]:
    """`instances` is an answer of /v1/health/service, because only the checks tell a job."""
    jobs = {_place_of(instance) for instance in instances if _is_job(instance)}
    return [entry for entry in entries if _place_of(entry) not in jobs]


def _is_job(instance: Entry) -> bool:
    checks = ((check["CheckID"], check["Name"], check["Type"]) for check in instance["Checks"])
    return is_job(instance["Service"]["ID"], instance["Service"]["Port"], checks)


def _place_of(entry: Entry) -> tuple[str, str]:
    node, service = parts_of(entry)
    return node["Node"], service["ID"]


def owners_by_port(instances: Iterable[Entry], sidecars: Sidecars) -> Owners:
    """Reads an answer of /v1/health/service. If several instances have a port, the first owns it."""
    owners: dict[tuple[str, str, int], Entry] = {}
    for instance in instances:
        if _sidecar_of(instance, sidecars):
            node, service = parts_of(instance)
            for port in {service["Port"], *(named["Port"] for named in service.get("Ports") or ())} - {0}:
                owners.setdefault((node["Node"], service["Address"], port), instance)
    return owners


def find(entry: Entry, sidecars: Sidecars, owners: Owners, upstream: str) -> Found | None:
    """Returns None outside the mesh. An entry that names a port of one of `owners` belongs to it."""
    node, service = parts_of(entry)
    owner = entry
    if _sidecar_of(entry, sidecars) is None:
        owner = owners.get((node["Node"], service["Address"], service["Port"]), entry)
    sidecar = _sidecar_of(owner, sidecars)
    if sidecar is None:
        return None
    declared = parts_of(owner)[1]
    named = {
        port["Name"]: port["Port"] for port in declared.get("Ports") or () if port["Port"] != declared["Port"]
    }
    ports = {"": declared["Port"], **dict(sorted(named.items()))}
    datacenter = qualified(node["Datacenter"], node.get("PeerName", ""))
    instance_key = f"{datacenter}/{sidecar['Node']['Node']}/{sidecar['Service']['ID']}"
    port_names = {port["Port"]: port["Name"] for port in service.get("Ports") or ()} | {service["Port"]: ""}
    likeness = likeness_of(service["Tags"] or (), service["Meta"] or {}, port_names)
    indexes = (check.get("ModifyIndex", 0) for row in (entry, sidecar) for check in row.get("Checks", ()))
    health_index = 0 if CRITICAL in (status_of(entry), status_of(sidecar)) else max((1, *indexes))
    row = Row(upstream, instance_key, tuple(ports), likeness)
    return Found(service["ID"], row, tuple(ports.values()), sidecar, health_index)


def moved(entry: Entry, found: Found, host: str, listener_ports: Sequence[int]) -> Entry:
    """Returns the entry with the addresses that lead through the mesh."""
    node, service = parts_of(entry)
    of_node = node.get("TaggedAddresses") or {}
    hosts = {host.lower() for host in (service["Address"], node["Address"], *of_node.values()) if host}
    ports = dict(zip(found.numbers, listener_ports, strict=False))
    names = [port["Name"] for port in service.get("Ports") or ()]
    move = Move(hosts, host, ports, names, listener_ports[len(found.numbers)], node["Node"].lower())
    changed: dict[str, Any] = {"Address": host, "Port": ports[service["Port"]]}
    if named := service.get("Ports"):
        changed["Ports"] = [port | {"Port": ports.get(port["Port"], move.closed_port)} for port in named]
    if tags := service["Tags"]:
        changed["Tags"] = moved_tags(tags, move)
    if meta := service["Meta"]:
        changed["Meta"] = moved_meta(meta, move)
    if tagged := service.get("TaggedAddresses"):
        changed["TaggedAddresses"] = moved_tagged(tagged, move)
    node = {**node, "Address": host} | ({"TaggedAddresses": dict.fromkeys(of_node, host)} if of_node else {})
    if "Service" not in entry:
        return node | {f"Service{key}": value for key, value in changed.items()}
    rank = _BEST_FIRST.index(status_of(entry))
    worse = [check for check in found.sidecar["Checks"] if _BEST_FIRST.index(_status_of_check(check)) > rank]
    checks = [*entry["Checks"], *(check | {"Output": "", "Definition": {}} for check in worse)]
    return {**entry, "Node": node, "Service": {**service, **changed}, "Checks": checks}


def can_serve(instances: Iterable[Entry], sidecars: Sidecars) -> bool:
    """Whether one of the instances is not critical, and neither is its sidecar, if it has one."""
    pairs = (
        (instance, _sidecar_of(instance, sidecars) or instance)
        for instance in instances
        if not _is_job(instance)
    )
    return any(CRITICAL not in map(status_of, pair) for pair in pairs)


def renamed(entry: Entry, name: str) -> Entry:
    """Some clients drop an entry that has another name than they have asked for."""
    return {**entry, "Service": entry["Service"] | {"Service": name}}


def failover_targets(chain: Entry) -> list[Target]:
    """Reads a discovery chain. Only the fail-overs of the service's own instances count, in their order."""
    targets = chain["Targets"]
    name = chain["ServiceName"]
    resolvers = [node["Resolver"] for node in chain["Nodes"].values() if node["Type"] == "resolver"]
    own = [resolver for resolver in resolvers if targets[resolver["Target"]]["Service"] == name]
    others = (targets[key] for resolver in own for key in resolver.get("Failover", {}).get("Targets", ()))
    reachable = (
        target for target in others if target.get("Peer") or target["Datacenter"] == chain["Datacenter"]
    )
    found = (
        Target(target["Service"], target.get("Peer", ""), target["Subset"].get("Filter", ""))
        for target in reachable
    )
    return [target for target in dict.fromkeys(found) if target.peer or target.service != name]


def is_rerouted(chain: Entry) -> bool:
    """Whether a route, a split or a fail-over may send a call to another instance than the chosen one."""
    return any(
        target["Service"] != chain["ServiceName"] or target["ServiceSubset"] or target.get("Peer")
        for target in chain["Targets"].values()
    )


def _sidecar_of(entry: Entry, sidecars: Sidecars) -> Entry | None:
    node, service = parts_of(entry)
    return sidecars.get((node["Node"], service["ID"])) or sidecars.get((node["Node"], ""))


def _status_of_check(check: Entry) -> str:
    return str(check["Status"]) if check["Status"] in _BEST_FIRST else CRITICAL
