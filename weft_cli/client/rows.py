"""Finds the sidecars of an instance, and the source of an intention, in API responses."""

from collections.abc import Mapping
from typing import Any

from weft.kernel.peers import source_of

from .api import ApiClient, ApiError

DRAIN_REASON = "draining"


def with_sidecars(api: ApiClient, service_id: str) -> list[str]:
    """Returns the instance's id, followed by the ids of its proxies. Raises ApiError."""
    services: dict[str, dict[str, Any]] = api.get("/v1/agent/services")
    if service_id not in services:
        ids = ", ".join(sorted(key for key, row in services.items() if not row.get("Kind"))[:10])
        message = f'no instance "{service_id}" on this node that the token may read; found: {ids or "none"}'
        raise ApiError(404, message)
    # Match the service name too, because another service's proxy may name the same instance id.
    own = services[service_id]["Service"], service_id
    proxies = (key for key, row in services.items() if _stands_for(row) == own)
    return [service_id, *proxies]


def _stands_for(row: dict[str, Any]) -> tuple[str, str]:
    proxy = row.get("Proxy", {})
    return proxy.get("DestinationServiceName", ""), proxy.get("DestinationServiceID", "")


def source_in(row: Mapping[str, Any]) -> str:
    """The source of one of the API's intentions, as the command line spells it."""
    return source_of(row["SourceName"], row.get("SourcePeer", ""), row.get("SourceSamenessGroup", ""))
