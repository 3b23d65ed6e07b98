"""Asks the registry whether an instance's callers have anywhere else to go."""

import contextlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import WeftError
from weft.protocol.supervised import is_further_row

from .core import Spare
from .instance import SHORT_TIMEOUT_S, Registration

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, ServiceEntry

Target = Mapping[str, Any]  # of a discovery chain
Sidecar = tuple[str, str]  # its node and its id


def find_spare(registration: Registration) -> Spare:
    """Returns which callers have another healthy instance, in their subset or by fail-over. Blocks.

    The instance's own maintenance does not count, so a drain can ask again.
    """
    if registration.detect_outage():
        return Spare.UNKNOWN
    instance = registration.instance
    api = registration.api.fresh_copy(SHORT_TIMEOUT_S)
    try:
        checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
        check = checks.get(instance.check_id)
        if instance.kind or check is None or check["Status"] == "critical":
            return Spare.ALL
        own = (check["Node"], instance.ids[1])
        chain = api.get(f"/v1/discovery-chain/{instance.service}")["Chain"]
        if not any(_has_only(api, own, *choice) for choice in _own_targets(chain)):
            return Spare.ALL
        others = _healthy(api.get(f"/v1/health/connect/{instance.service}"), own) - {own}
    except WeftError:
        return Spare.ALL  # if maintenance fails too, the sidecar asks the callers
    return Spare.SOME if others else Spare.NONE


def has_instance_outside(registration: Registration) -> bool:
    """Whether an instance of the service passes that has no sidecar. Blocks. Raises WeftError."""
    api = registration.api.fresh_copy(SHORT_TIMEOUT_S)
    service = registration.instance.service
    passing: list[ServiceEntry] = api.get(f"/v1/health/service/{service}", passing="")
    sidecars: list[ServiceEntry] = api.get(f"/v1/health/connect/{service}")
    meshed = {(row["Node"]["Node"], row["Service"]["Proxy"].get("DestinationServiceID")) for row in sidecars}
    instances = (row for row in passing if not is_further_row(row))
    return any((row["Node"]["Node"], row["Service"]["ID"]) not in meshed for row in instances)


def _own_targets(chain: Mapping[str, Any]) -> Iterator[tuple[Target, list[Target]]]:
    """Yields each target of the chain's own service in this cluster, with those to which it fails over."""
    targets = chain["Targets"]
    for node in chain["Nodes"].values():
        if resolver := node.get("Resolver"):
            target = targets[resolver["Target"]]
            if target["Service"] == chain["ServiceName"] and not target.get("Peer"):
                yield target, [targets[name] for name in resolver.get("Failover", {}).get("Targets", ())]


def _has_only(api: ApiClient, own: Sidecar, target: Target, failover: list[Target]) -> bool:
    """Whether the callers of `target` depend on `own`. Raises WeftError."""
    if _healthy(_fetch_entries(api, target), own) != {own}:
        return False
    for other in failover:
        with contextlib.suppress(ApiError):  # such as for a peering that is gone
            if _healthy(_fetch_entries(api, other), own) - {own}:
                return False
    return True


def _fetch_entries(api: ApiClient, target: Target) -> list[ServiceEntry]:
    query = {"peer": target["Peer"]} if target.get("Peer") else {"dc": target["Datacenter"]}
    if expression := target["Subset"].get("Filter"):
        query["filter"] = expression
    entries: list[ServiceEntry] = api.get(f"/v1/health/connect/{target['Service']}", **query)
    return entries


def _healthy(entries: list[ServiceEntry], own: Sidecar) -> set[Sidecar]:
    """Returns each sidecar that gets calls, or would without our own maintenance."""
    healthy = set()
    for entry in filter(_has_application, entries):
        sidecar = (entry["Node"]["Node"], entry["Service"]["ID"])
        failing = {check["Type"] for check in entry["Checks"] if check["Status"] == "critical"}
        if not failing or (sidecar == own and failing <= {"maintenance", "alias"}):
            healthy.add(sidecar)
    return healthy


def _has_application(entry: ServiceEntry) -> bool:
    """False for a job's sidecar. A peer exports none, and does not tell where its applications listen."""
    service = entry["Service"]
    is_our_sidecar = service.get("Kind") == "connect-proxy" and not entry["Node"].get("PeerName")
    return not is_our_sidecar or bool(
        {"LocalServicePort", "LocalServiceSocketPath"} & service["Proxy"].keys()
    )
