"""Tells whether an instance's callers have anywhere else to go."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from weft.kernel.errors import WeftError
from weft.protocol.supervised import is_further_row

from .instance import SHORT_TIMEOUT_S, Registration

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, ServiceEntry


def is_last_instance(registration: Registration) -> bool:
    """Whether the instance is the only healthy one of its service, or of a subset, without a fail-over.

    Its own maintenance does not count, so a drain can ask again. Blocks. False if the registry does not tell.
    """
    instance = registration.instance
    api = registration.api.fresh_copy(SHORT_TIMEOUT_S)
    try:
        checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
        check = checks.get(instance.check_id)
        if check is None or check["Status"] == "critical":
            return False
        own = (check["Node"], instance.ids[1])
        chain = api.get(f"/v1/discovery-chain/{instance.service}")["Chain"]
        for expression in _filters_without_failover(chain):
            query = {"filter": expression} if expression else {}
            if _healthy(api.get(f"/v1/health/connect/{instance.service}", **query), own) == {own}:
                return True
    except WeftError:
        return False
    return False


def has_instance_outside(registration: Registration) -> bool:
    """Whether an instance of the service passes that has no sidecar. Blocks. Raises WeftError."""
    api = registration.api.fresh_copy(SHORT_TIMEOUT_S)
    service = registration.instance.service
    passing: list[ServiceEntry] = api.get(f"/v1/health/service/{service}", passing="")
    sidecars: list[ServiceEntry] = api.get(f"/v1/health/connect/{service}")
    meshed = {(row["Node"]["Node"], row["Service"]["Proxy"].get("DestinationServiceID")) for row in sidecars}
    instances = (row for row in passing if not is_further_row(row))
    return any((row["Node"]["Node"], row["Service"]["ID"]) not in meshed for row in instances)


def _filters_without_failover(chain: Mapping[str, Any]) -> Iterator[str]:
    """Yields the filter of each of the service's own targets that has no fail-over. "" selects all."""
    for node in chain["Nodes"].values():
        if (resolver := node.get("Resolver")) and "Failover" not in resolver:
            target = chain["Targets"][resolver["Target"]]
            if target["Service"] == chain["ServiceName"] and not target.get("Peer"):
                yield target["Subset"].get("Filter", "")


def _healthy(entries: "list[ServiceEntry]", own: tuple[str, str]) -> set[tuple[str, str]]:
    """Returns the node and the id of each sidecar that gets calls, or would without our own maintenance."""
    healthy = set()
    for entry in entries:
        sidecar = (entry["Node"]["Node"], entry["Service"]["ID"])
        failing = {check["Type"] for check in entry["Checks"] if check["Status"] == "critical"}
        if not failing or (sidecar == own and failing <= {"maintenance", "alias"}):
            healthy.add(sidecar)
    return healthy
