"""Tells a mesh of `weft dev` from a real one."""

from ..kernel.errors import WeftError
from ..protocol.dev_mesh import DEV_HEADER
from .client import ApiClient

TIMEOUT_S = 5.0


def is_dev_mesh(api: ApiClient) -> bool:
    """Whether the registry says that it is `weft dev`. Blocks. False without an answer."""
    client = api.fresh_copy(TIMEOUT_S)
    try:
        client.get("/v1/status/peers")
    except WeftError:
        return False
    return DEV_HEADER in client.response_headers
