"""Turns the maintenance mode of a node or of instances on or off, and tells whether the change is stored."""

from collections.abc import Iterable

import orjson

from weft.api_client.client import ApiClient
from weft.protocol.warning_header import WARNINGS


def set_maintenance(api: ApiClient, ids: Iterable[str], *, enable: bool, reason: str) -> str:
    """Changes the instances `ids`, where "" is the node. Raises ApiError, Unavailable.

    Returns why the change is not on the agent's disk or has not reached the servers, or "".
    """
    for service_id in ids:
        path = f"/v1/agent/service/maintenance/{service_id}" if service_id else "/v1/agent/maintenance"
        api.call("PUT", path, {"enable": str(enable).lower(), "reason": reason})
    # The agent saves and syncs all its changes together, so the last answer covers the earlier ones.
    return "; ".join(orjson.loads(api.response_headers.get(WARNINGS, "[]")))
