"""Sans-IO. Decides whether a service is in the mesh, and builds the one entry that then stands for it.

A row is an instance as /v1/health/service or /v1/catalog/service shows it to the application. The entry is
made only of such rows, so it tells nothing that the application's token may not read.
"""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

Row = Mapping[str, Any]
Sidecars = Mapping[tuple[str, str], str]
"""The status of each sidecar, by its node and its instance's id. The id is "" if the sidecar names none."""
Statuses = Mapping[tuple[str, str], str]
"""The status of each instance, by its node and its id."""

PASSING = "passing"
CRITICAL = "critical"
NODE = "localhost"
_BEST_FIRST = (PASSING, "warning", CRITICAL)
_WEIGHTS = {"Passing": 1, "Warning": 1}
_NO_STATUSES: Statuses = MappingProxyType({})


class Listed(NamedTuple):
    """The fields of a row that matter here, whichever route it is from."""

    node: str
    id: str
    service: str
    datacenter: str
    tags: Sequence[str]
    meta: Mapping[str, str]
    status: str
    create_index: int
    modify_index: int
    is_local: bool  # not of a peer


class Choice(NamedTuple):
    """One entry with `status` stands for the `meshed` instances. Without any, the `plain` rows answer."""

    plain: Sequence[Row]
    meshed: Sequence[Listed] = ()
    status: str = PASSING


def read_row(row: Row, statuses: Statuses = _NO_STATUSES) -> Listed:
    """A row of the catalog has no checks. It is critical unless `statuses` says otherwise."""
    if "Service" in row:
        node = row["Node"]
        service = row["Service"]
        status = _status_of(row)
    else:
        node = row
        service = {
            key.removeprefix("Service"): row[key] for key in ("ServiceID", "ServiceTags", "ServiceMeta")
        }
        service |= {key: row[key] for key in ("CreateIndex", "ModifyIndex")} | {"Service": row["ServiceName"]}
        status = statuses.get((row["Node"], row["ServiceID"]), CRITICAL)
    return Listed(
        node=node["Node"],
        id=service["ID"],
        service=service["Service"],
        datacenter=node["Datacenter"],
        tags=service["Tags"] or (),
        meta=service["Meta"] or {},
        status=status,
        create_index=service["CreateIndex"],
        modify_index=service["ModifyIndex"],
        is_local=not node.get("PeerName"),
    )


def read_sidecars(rows: Iterable[Row]) -> Sidecars:
    """Reads an answer of /v1/health/connect. Gateways and native instances are no sidecars."""
    return {
        (row["Node"]["Node"], row["Service"]["Proxy"].get("DestinationServiceID", "")): _status_of(row)
        for row in rows
        if row["Service"].get("Kind") == "connect-proxy"
    }


def read_statuses(rows: Iterable[Row]) -> Statuses:
    """Reads an answer of /v1/health/service."""
    return {(listed.node, listed.id): listed.status for listed in map(read_row, rows)}


def choose(
    rows: Sequence[Row], sidecars: Sidecars, statuses: Statuses = _NO_STATUSES, *, only_passing: bool
) -> Choice:
    """Chooses the instances in the mesh, unless one outside is healthier than all of them.

    So an instance that is still starting or already leaving never takes the calls from those outside.
    """
    plain = []
    meshed = []
    for row in rows:
        listed = read_row(row, statuses)
        of_sidecar = sidecars.get((listed.node, listed.id)) or sidecars.get((listed.node, ""))
        if of_sidecar and listed.is_local:
            meshed.append(listed._replace(status=max(listed.status, of_sidecar, key=_BEST_FIRST.index)))
        else:
            plain.append(row)
    status = min((listed.status for listed in meshed), key=_BEST_FIRST.index, default=CRITICAL)
    is_outdone = any(
        _BEST_FIRST.index(read_row(row, statuses).status) < _BEST_FIRST.index(status) for row in plain
    )
    if not meshed or is_outdone or (only_passing and status != PASSING):
        return Choice(plain)
    return Choice((), meshed, status)


def leaves_some_out(choice: Choice, sidecars: Sidecars) -> bool:
    """Whether calls will also reach instances that the application's filter has not selected."""
    selected = {(listed.node, name) for listed in choice.meshed for name in (listed.id, "")}
    return any(status == PASSING and key not in selected for key, status in sidecars.items())


def health_entry(choice: Choice, host: str, port: int) -> dict[str, Any]:
    service = _service(choice.meshed, host, port)
    indexes = {key: service[key] for key in ("CreateIndex", "ModifyIndex")}
    node = {
        "ID": "",
        "Node": NODE,
        "Address": host,
        "Datacenter": choice.meshed[0].datacenter,
        "TaggedAddresses": {},
        "Meta": {},
    }
    check = {
        "Node": NODE,
        "CheckID": f"service:{service['ID']}",
        "Name": "Best instance in the mesh",
        "Status": choice.status,
        "Notes": "",
        "Output": "",
        "ServiceID": service["ID"],
        "ServiceName": service["Service"],
        "ServiceTags": service["Tags"],
        "Type": "",
        "Interval": "",
        "Timeout": "",
        "ExposedPort": 0,
        "Definition": {},
    }
    return {"Node": node | indexes, "Service": service, "Checks": [check | indexes]}


def catalog_entry(choice: Choice, host: str, port: int) -> dict[str, Any]:
    service = _service(choice.meshed, host, port)
    prefixed = ("ID", "Tags", "Address", "Weights", "Meta", "Port", "EnableTagOverride", "Proxy", "Connect")
    return {
        "ID": "",
        "Node": NODE,
        "Address": host,
        "Datacenter": choice.meshed[0].datacenter,
        "TaggedAddresses": {},
        "NodeMeta": {},
        "ServiceKind": "",
        "ServiceName": service["Service"],
        **{f"Service{key}": service[key] for key in prefixed},
        "ServiceTaggedAddresses": {},
        "ServiceSocketPath": "",
        "ServiceLocality": None,
        "CreateIndex": service["CreateIndex"],
        "ModifyIndex": service["ModifyIndex"],
    }


def _service(meshed: Sequence[Listed], host: str, port: int) -> dict[str, Any]:
    """The entry has the tags of any instance, and the metadata that all of them share."""
    first = meshed[0]
    return {
        "ID": f"{first.service}-mesh",
        "Service": first.service,
        "Tags": list(dict.fromkeys(tag for listed in meshed for tag in listed.tags)),
        "Address": host,
        "Meta": {
            key: value
            for key, value in first.meta.items()
            if all(listed.meta.get(key) == value for listed in meshed)
        },
        "Port": port,
        "Weights": _WEIGHTS,
        "EnableTagOverride": False,
        "Proxy": {"Mode": "", "MeshGateway": {}, "Expose": {}},
        "Connect": {},
        "PeerName": "",
        "CreateIndex": min(listed.create_index for listed in meshed),
        "ModifyIndex": max(listed.modify_index for listed in meshed),
    }


def _status_of(row: Row) -> str:
    statuses = (check["Status"] if check["Status"] in _BEST_FIRST else CRITICAL for check in row["Checks"])
    return max(statuses, key=_BEST_FIRST.index, default=PASSING)
