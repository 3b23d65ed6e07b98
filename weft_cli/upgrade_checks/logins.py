"""Finds the auth methods that this release may no longer get keys for."""

from collections.abc import Iterator

from weft.answers.acl import AuthMethod
from weft.api_client.client import ApiClient, ApiError

from .finding import UpgradeFinding


def check_auth_methods(api: ApiClient) -> Iterator[UpgradeFinding]:
    try:
        listed: list[AuthMethod] = api.get("/v1/acl/auth-methods")
    except ApiError as error:
        if error.status == 401:  # the servers run without access control
            return
        raise
    for name in (row["Name"] for row in listed):
        method: AuthMethod = api.get(f"/v1/acl/auth-method/{name}")
        settings = {key.lower(): value for key, value in (method.get("Config") or {}).items()}
        if (url := str(settings.get("jwksurl"))).lower().startswith("http://"):
            text = (
                f"auth method {name} gets its keys from {url}; on each server, root, the user nomad or the "
                "server's own user must hold that port, or logins fail"
            )
            yield UpgradeFinding("auth-method", name, text, blocks=False)
