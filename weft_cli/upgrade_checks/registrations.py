"""Finds the instances whose definitions this release would not register anew."""

from collections.abc import Iterator
from urllib.parse import quote

from weft.api_client.client import ApiClient

from .finding import UpgradeFinding


def check_registrations(api: ApiClient) -> Iterator[UpgradeFinding]:
    """Such an instance stays, but a new machine with its file, or a new `catalog/register`, would fail."""
    from registry.local_services.ineffective import ineffective_in_json

    for service in api.get("/v1/catalog/services"):
        for row in api.get(f"/v1/catalog/service/{quote(service, safe='')}"):
            name = f"{row['Node']}/{row['ServiceID']}"
            for text in ineffective_in_json(row.get("ServiceProxy") or {}):
                yield UpgradeFinding(
                    "registration", name, f"a new registration like {name} will be refused: {text}"
                )
