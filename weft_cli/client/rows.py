"""Finds the sidecars of an instance, and the source of an intention, in API responses."""

from typing import TYPE_CHECKING

from weft.api_client.client import ApiClient, ApiError
from weft.protocol.peers import format_source

if TYPE_CHECKING:
    from weft.answers.catalog import Service
    from weft.answers.intentions import Intention


def instance_and_sidecar_ids(api: ApiClient, service_id: str) -> list[str]:
    """Returns the instance's id, followed by the ids of its proxies. Raises ApiError."""
    services: dict[str, Service] = api.get("/v1/agent/services")
    if service_id not in services:
        ids = ", ".join(sorted(key for key, row in services.items() if not row.get("Kind"))[:10])
        message = f'no instance "{service_id}" on this node that the token may read; found: {ids or "none"}'
        raise ApiError(404, message, hint=api.missing_token_hint)
    # Match the service name too, because another service's proxy may name the same instance id.
    own = services[service_id]["Service"], service_id
    proxies = (key for key, row in services.items() if _proxy_destination(row) == own)
    return [service_id, *proxies]


def _proxy_destination(row: Service) -> tuple[str, str]:
    proxy = row.get("Proxy", {})
    return proxy.get("DestinationServiceName", ""), proxy.get("DestinationServiceID", "")


def intention_source(row: Intention) -> str:
    """The source of one of the API's intentions, as the command line spells it."""
    return format_source(row["SourceName"], row.get("SourcePeer", ""), row.get("SourceSamenessGroup", ""))
