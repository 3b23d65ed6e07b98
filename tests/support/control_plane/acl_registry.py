"""A registry with access control, and tokens of any rules."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.registry import Client, running_registry

MANAGEMENT = "5a1d0c1e-3a6f-4d0b-8f2e-9b7c6d5e4f3a"


@dataclass
class Guarded:
    """Calls a registry as whoever has a token; without one as its operator."""

    client: Client
    _made: list[str] = field(default_factory=list)

    async def call(
        self, method: str, path: str, body: object = None, token: str = MANAGEMENT
    ) -> tuple[int, str]:
        """Status and text."""
        status, _, answer = await self.client.call(method, path, body, X_Consul_Token=token)
        return status, answer.decode()

    async def told(self, method: str, path: str, body: object = None, token: str = MANAGEMENT) -> Any:
        """The JSON of an answer that must be 200."""
        status, text = await self.call(method, path, body, token)
        assert status == 200, f"{method} {path}: {status} {text}"
        return json.loads(text or "null")

    async def token(self, rules: str, **fields: object) -> dict[str, Any]:
        """The row of a new token, whose `SecretID` is what to call with."""
        name = f"policy-{len(self._made)}"
        self._made.append(name)
        await self.told("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
        row: dict[str, Any] = await self.told(
            "PUT", "/v1/acl/token", {"Policies": [{"Name": name}], **fields}
        )
        return row

    async def secret(self, rules: str) -> str:
        return str((await self.token(rules))["SecretID"])


@asynccontextmanager
async def guarded_registry(data_dir: Path | None = None, **settings: Any) -> AsyncIterator[Guarded]:
    """`settings` are of `AclSettings`."""
    acl = AclSettings(management=ManagementToken(MANAGEMENT), **settings)
    async with running_registry(acl=acl, data_dir=data_dir) as client:
        yield Guarded(client)


async def bootstrap(client: Client) -> str:
    _, _, body = await client.call("PUT", "/v1/acl/bootstrap")
    secret = json.loads(body)["SecretID"]
    assert isinstance(secret, str)
    return secret


async def make(client: Client, management: str, path: str, body: object) -> Any:
    status, _, answer = await client.call("PUT", path, body, X_Consul_Token=management)
    assert status == 200, answer
    return json.loads(answer)
