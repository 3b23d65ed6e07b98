"""External services: instances on nodes without an agent. A migration writes them directly to the catalog."""

from collections.abc import Iterable

from registry.catalog.servers import SERVER_SERVICE
from registry.catalog.tables.checks import NODE_ALIVE_ID
from weft.answers import Json

from .plan import compact

KIND = "external-service"
_SERVICE = (
    "ID",
    "Service",
    "Tags",
    "Address",
    "Port",
    "Ports",
    "SocketPath",
    "TaggedAddresses",
    "EnableTagOverride",
)
_CHECK = ("CheckID", "Name", "Status", "Notes", "ServiceID")
_USUAL_WEIGHTS = {"Passing": 1, "Warning": 1}


def select_external(instances: Iterable[Json]) -> list[Json]:
    """Picks the external services from `health/service` results: those with neither agent nor proxy."""
    rows = [
        instance
        for instance in instances
        if all(check.get("CheckID") != NODE_ALIVE_ID for check in instance["Checks"])
    ]
    servers = {row["Node"]["Node"] for row in rows if row["Service"]["Service"] == SERVER_SERVICE}
    proxied = {
        (row["Node"]["Node"], (row["Service"].get("Proxy") or {}).get("DestinationServiceID")) for row in rows
    }
    return [
        row
        for row in rows
        if not row["Service"].get("Kind")
        and row["Node"]["Node"] not in servers
        and (row["Node"]["Node"], row["Service"]["ID"]) not in proxied
    ]


def name_of(instance: Json) -> str:
    return f"{instance['Node']['Node']}/{instance['Service']['ID']}"


def registration(instance: Json) -> Json:
    """Returns the canonical body of `catalog/register`."""
    node = instance["Node"]
    service = instance["Service"]
    fields = {key: service[key] for key in (*_SERVICE, "Meta") if service.get(key)}
    if service.get("Weights") not in (None, _USUAL_WEIGHTS):
        fields["Weights"] = service["Weights"]
    checks = (compact({key: check.get(key) for key in _CHECK}) for check in instance["Checks"])
    body = {
        "Node": node["Node"],
        "Address": node["Address"],
        "TaggedAddresses": node.get("TaggedAddresses"),
        "NodeMeta": node.get("Meta"),
        "Service": fields,
        "Checks": sorted(checks, key=lambda check: check["CheckID"]),
    }
    return {key: value for key, value in body.items() if value}
