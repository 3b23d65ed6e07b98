"""Names and removes an instance, for its supervisor and for the commands that set up its unit."""

import socket

from .client import ApiClient, ApiError


def default_id(service: str, port: int, *, is_remote: bool) -> str:
    """Returns the id of an instance without --id. A remote registry's node has other machines' instances."""
    parts = (service, socket.gethostname() if is_remote else "", str(port or ""))
    return "-".join(filter(None, parts))


def remove_instance(api: ApiClient, instance_id: str) -> None:
    """Deregisters the instance, if it is registered. Raises ApiError, Unavailable."""
    try:
        api.call("PUT", f"/v1/agent/service/deregister/{instance_id}")
    except ApiError as refused:
        if refused.status != 404:
            raise
