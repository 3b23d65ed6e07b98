"""Asks which releases the servers run."""

from weft.protocol.releases import release_of

from .api import ApiClient


def server_releases(api: ApiClient) -> set[str]:
    """Returns the releases of the servers that the token may read. Raises WeftError."""
    tags = (member["Tags"] for member in api.get("/v1/agent/members"))
    return {release_of(row.get("build", "")) for row in tags if row.get("role") == "consul"}
