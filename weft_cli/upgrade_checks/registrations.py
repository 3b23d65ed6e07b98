"""The registrations of all proxies, which several checks read."""

from functools import lru_cache
from urllib.parse import quote

from weft.answers import Json

from ..client.api import ApiClient


@lru_cache(1)  # it takes a request for each service
def proxy_rows(api: ApiClient) -> list[Json]:
    """Returns the catalog's instances that have a `ServiceProxy`. Raises ApiError."""
    return [
        row
        for service in api.get("/v1/catalog/services")
        for row in api.get(f"/v1/catalog/service/{quote(service, safe='')}")
        if row.get("ServiceProxy")
    ]
