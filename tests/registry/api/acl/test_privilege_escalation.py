"""Ways to more rights than one has: a second bootstrap, the default policy, what stands for a secret."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from ca.sealing import NONCE_BYTES
from registry.acl.templates import GLOBAL_MANAGEMENT_ID
from registry.agent.sync.server_client import Trust
from registry.api.http.permission import ACL_READ, ACL_WRITE, KEYRING_WRITE, OPERATOR_READ, OPERATOR_WRITE
from registry.api.routes import ROUTES
from registry.catalog.cross_table.acl import set_acl
from registry.catalog.cross_table.registrations import register
from registry.catalog.servers import ID_META
from registry.catalog.tables.acl_roles import Grants
from registry.catalog.tables.acl_tokens import TOKENS, Token
from registry.catalog.tables.nodes import Node
from registry.catalog.tables.services import Service
from registry.cluster.servers import TOKEN_META
from registry.identity.bootstrap_reset import FILE
from registry.identity.management import ManagementToken
from registry.processes.agent import AgentProcess, AgentSettings
from registry.processes.settings import AclSettings
from tests.support.control_plane.registry import Client, registration, running_registry
from tests.support.waiting import until
from weft.kernel.errors import ConfigError
from weft.pb.registration.v1 import registration_pb2

MANAGEMENT = ManagementToken("0e8a1e0b-7a4f-4c3b-9d6e-1f2a3b4c5d6e")
BOOTSTRAP = "/v1/acl/bootstrap"
USED_UP = "Permission denied: ACL bootstrap no longer allowed (reset index: {})"
STAND_INS = ("<hidden>", r"\u003chidden\u003e", "[redacted]")
HERE = "127.0.0.1"


async def ask(
    client: Client, method: str, path: str, body: object = None, token: str = ""
) -> tuple[int, Any]:
    """Status, and the answer's JSON or text."""
    headers = {"X_Consul_Token": token} if token else {}
    status, _, answer = await client.call(method, path, body, **headers)
    try:
        return status, json.loads(answer)
    except ValueError:
        return status, answer.decode(errors="replace")


async def managed(client: Client, method: str, path: str, body: object = None) -> Any:
    status, answer = await ask(client, method, path, body, MANAGEMENT.secret)
    assert status == 200, answer
    return answer


@asynccontextmanager
async def agent_of(server: Client, folder: Path) -> AsyncIterator[Client]:
    """An agent of this server, which has no token."""
    servers = (f"http://{server.registry.http}",)
    settings = AgentSettings(folder, servers, Trust(None, ""), "dc1", "a1", HERE, HERE, 0, None, 1.0)
    agent = await AgentProcess.start(settings)
    try:
        yield Client(agent, server.http)  # type: ignore[arg-type]  # `http` is all that is asked of it
    finally:
        await agent.close()


# The bootstrap


def given_row(client: Client) -> Token | None:
    """The token that the server was given, as a row."""
    return client.registry.log.view()[TOKENS].get((MANAGEMENT.accessor_id,))


async def test_configured_management_token_disables_bootstrap(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Also before the leader has written its row, and through an agent."""
    monkeypatch.setattr("registry.cluster.operator_token.OperatorToken.write", AsyncMock())
    async with running_registry(acl=AclSettings(management=MANAGEMENT)) as client:
        assert given_row(client) is None
        assert await ask(client, "PUT", BOOTSTRAP) == (403, USED_UP.format(0))
        async with agent_of(client, tmp_path) as agent:
            assert await ask(agent, "PUT", BOOTSTRAP) == (403, USED_UP.format(0))
        assert [it["SecretID"] for it in await managed(client, "GET", "/v1/acl/tokens")] == ["anonymous"]


async def test_bootstrap_stays_disabled_after_restart_without_token(tmp_path: Path) -> None:
    async with running_registry(data_dir=tmp_path, acl=AclSettings(management=MANAGEMENT)) as client:
        await until(lambda: given_row(client) is not None)
    async with running_registry(data_dir=tmp_path, acl=AclSettings()) as client:
        row = given_row(client)
        assert row
        assert await ask(client, "PUT", BOOTSTRAP) == (403, USED_UP.format(row.indexes.create))


async def test_token_configured_on_other_server_disables_bootstrap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The other server has told the catalog of itself, and has yet to write the row."""
    monkeypatch.setattr("registry.processes.leader_loop.POLL_INTERVAL_S", 3600.0)
    async with running_registry(acl=AclSettings()) as client:
        node, meta = Node("s2", HERE, "dc1"), {ID_META: "s2", TOKEN_META: "code"}
        server = Service("s2", "consul", "consul", "dc1", meta=meta)
        await client.registry._writer.propose(lambda stamp: register(stamp, node, [server]))
        assert await ask(client, "PUT", BOOTSTRAP) == (403, USED_UP.format(0))


@pytest.mark.parametrize("given", [MANAGEMENT, None])
async def test_reset_index_file_allows_one_more_bootstrap(
    tmp_path: Path, given: ManagementToken | None
) -> None:
    async with running_registry(data_dir=tmp_path, acl=AclSettings(management=given)) as client:
        if given:
            await until(lambda: given_row(client) is not None)
        else:
            assert (await ask(client, "PUT", BOOTSTRAP))[0] == 200
        status, refusal = await ask(client, "PUT", BOOTSTRAP)
        assert status == 403
        index = int(refusal.rpartition(" ")[2].rstrip(")"))
        for wrong in (str(index + 1), "0", "", "all", "9" * 99, f"-{index}", "x" * 100_000):
            (tmp_path / FILE).write_text(wrong)
            assert await ask(client, "PUT", BOOTSTRAP) == (403, USED_UP.format(index)), wrong[:9]
        (tmp_path / FILE).write_text(f"{index}\n")
        status, made = await ask(client, "PUT", BOOTSTRAP)
        assert status == 200, made
        assert (await ask(client, "GET", "/v1/acl/tokens", token=made["SecretID"]))[0] == 200
        status, refusal = await ask(client, "PUT", BOOTSTRAP)
        assert (status, refusal != USED_UP.format(index)) == (403, True), "the file counts once"


# The default policy "allow"


@dataclass(frozen=True)
class Allowing:
    """A server that allows what no rule names, and a token without rules."""

    client: Client
    token: str


@pytest.fixture
async def allowing() -> AsyncIterator[Allowing]:
    async with running_registry(acl=AclSettings(default_allow=True, management=MANAGEMENT)) as client:
        token = await managed(client, "PUT", "/v1/acl/token", {})
        yield Allowing(client, token["SecretID"])


WITHHELD = [it for it in ROUTES if it.guard in (ACL_READ, ACL_WRITE, KEYRING_WRITE, OPERATOR_WRITE)]


async def test_default_allow_excludes_privilege_escalating_routes(allowing: Allowing) -> None:
    assert {
        *("/v1/acl/tokens", "/v1/acl/token", "/v1/join-token", "/v1/snapshot", "/v1/operator/keyring"),
        *("/v1/connect/ca/configuration", "/v1/operator/autopilot/configuration"),
    } <= {route.path for route in WITHHELD}
    for route in WITHHELD:
        path = route.path.replace(":", "")
        for token in ("", allowing.token):
            status, answer = await ask(allowing.client, route.method, path, token=token)
            assert status == 403, (route.method, path, answer)
            assert answer.startswith("Permission denied: "), (path, answer)


async def test_default_allow_permits_ordinary_routes(allowing: Allowing) -> None:
    client = allowing.client
    for route in ROUTES:
        if route.guard == OPERATOR_READ and route.method == "GET":
            assert (await ask(client, "GET", route.path))[0] != 403, route.path
    for method, path, body in (
        ("PUT", "/v1/agent/service/register", {"Name": "web"}),
        ("PUT", "/v1/kv/a", b"1"),
        ("PUT", "/v1/config", {"Kind": "mesh"}),
        ("PUT", "/v1/connect/intentions/exact?source=a&destination=web", {"Action": "allow"}),
        ("GET", "/v1/agent/self", None),
    ):
        assert (await ask(client, method, path, body))[0] == 200, path


async def test_default_allow_does_not_permit_setting_agent_tokens(allowing: Allowing, tmp_path: Path) -> None:
    """Else who is restricted by the agent's own token could take it away. A rule may allow it."""
    rules = 'agent_prefix "" { policy = "write" }'
    await managed(allowing.client, "PUT", "/v1/acl/policy", {"Name": "agents", "Rules": rules})
    by_rule = await managed(allowing.client, "PUT", "/v1/acl/token", {"Policies": [{"Name": "agents"}]})
    async with agent_of(allowing.client, tmp_path) as agent:
        for client in (allowing.client, agent):
            for kind in ("default", "agent", "dns"):
                path = f"/v1/agent/token/{kind}"
                for token in ("", allowing.token):
                    assert (await ask(client, "PUT", path, {"Token": ""}, token))[0] == 403
                assert (await ask(client, "PUT", path, {"Token": ""}, by_rule["SecretID"]))[0] == 200


async def test_authorize_endpoint_denies_privileged_access_under_default_allow(allowing: Allowing) -> None:
    asked = [
        {"Resource": resource, "Access": access}
        for resource in ("acl", "operator", "keyring", "mesh")
        for access in ("read", "write")
    ]
    status, answers = await ask(allowing.client, "POST", "/v1/internal/acl/authorize", asked)
    assert status == 200
    allowed = [(it["Resource"], it["Access"]) for it in answers if it["Allow"]]
    assert allowed == [("operator", "read"), ("keyring", "read"), ("mesh", "read"), ("mesh", "write")]


async def test_explicit_rules_grant_more_than_default_allow(allowing: Allowing) -> None:
    rules = 'acl = "read" operator = "write"'
    await managed(allowing.client, "PUT", "/v1/acl/policy", {"Name": "p", "Rules": rules})
    token = await managed(allowing.client, "PUT", "/v1/acl/token", {"Policies": [{"Name": "p"}]})
    secret = token["SecretID"]
    status, listed = await ask(allowing.client, "GET", "/v1/acl/tokens", token=secret)
    assert (status, {row["SecretID"] for row in listed}) == (200, {"<hidden>"})
    body = {"CleanupDeadServers": False}
    path = "/v1/operator/autopilot/configuration"
    assert (await ask(allowing.client, "PUT", path, body, secret))[0] == 200


async def test_privileged_routes_are_open_when_acls_are_disabled(client: Client) -> None:
    assert (await client.call("GET", "/v1/snapshot"))[0] == 200
    for method, path, body in (
        ("PUT", "/v1/join-token", {"Node": "n2"}),
        ("PUT", "/v1/operator/autopilot/configuration", {"CleanupDeadServers": False}),
        ("PUT", "/v1/connect/ca/configuration", {"Config": {"LeafCertTTL": "24h"}}),
    ):
        assert (await ask(client, method, path, body))[0] == 200, path


# What is shown in place of a secret


@pytest.fixture
async def managing() -> AsyncIterator[Client]:
    async with running_registry(acl=AclSettings(management=MANAGEMENT)) as client:
        yield client


@pytest.mark.parametrize("text", STAND_INS)
def test_redaction_placeholder_is_rejected_as_management_token(text: str) -> None:
    with pytest.raises(ConfigError, match=f"{re.escape(text)} is a placeholder"):
        ManagementToken(text)


@pytest.mark.parametrize(
    ("query", "header"),
    [("?token=a%0d%0ab", b""), ("?token=%00", b""), ("", b"X-Consul-Token: \xff\xfe\r\n")],
)
async def test_token_with_invalid_bytes_gets_acl_not_found(
    managing: Client, tmp_path: Path, query: str, header: bytes
) -> None:
    """Every face says so, and no error goes into the log."""
    async with agent_of(managing, tmp_path) as agent:
        for client, path in ((managing, "/v1/kv/a"), (agent, "/v1/kv/a"), (agent, "/v1/agent/services")):
            reader, writer = await asyncio.open_connection(*client.registry.http.split(":"))
            head = f"GET {path}{query} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n".encode()
            writer.write(head + header + b"\r\n")
            answer = await reader.read()
            writer.close()
            assert answer.startswith(b"HTTP/1.1 403 "), (path, answer)
            assert answer.endswith(b"ACL not found")


@pytest.mark.parametrize("text", STAND_INS)
async def test_redaction_placeholder_is_never_stored_as_token_secret(managing: Client, text: str) -> None:
    made = await managed(managing, "PUT", "/v1/acl/token", {"Description": "one"})
    accessor = made["AccessorID"]
    for path, body in (
        ("/v1/acl/token", {"SecretID": text}),
        ("/v1/acl/token", {"SecretID": text, "AccessorID": accessor}),
        ("/v1/agent/token/default", {"Token": text}),
        ("/v1/agent/token/agent", {"Token": text}),
    ):
        status, answer = await ask(managing, "PUT", path, body, MANAGEMENT.secret)
        assert (status, text in answer, "is a placeholder" in answer) == (400, True, True), (path, answer)
    for path in (f"/v1/acl/token/{accessor}", f"/v1/acl/token/{accessor}/clone"):
        status, answer = await ask(managing, "PUT", path, {"SecretID": text}, MANAGEMENT.secret)
        if status == 200:  # what was read comes back, and is no other secret
            assert answer["SecretID"] not in STAND_INS
        assert (await ask(managing, "GET", "/v1/acl/token/self", token=made["SecretID"]))[0] == 200


async def test_redaction_placeholder_is_rejected_as_bootstrap_secret() -> None:
    """Nor the secret of the anonymous token, which would give its bearer no rights."""
    async with running_registry(acl=AclSettings()) as client:
        for text in (*STAND_INS, "anonymous"):
            status, answer = await ask(client, "PUT", BOOTSTRAP, {"BootstrapSecret": text})
            assert (status, text in answer) == (400, True), answer
        assert (await ask(client, "PUT", BOOTSTRAP, {"BootstrapSecret": "hidden-well"}))[0] == 200


async def test_stored_placeholder_secret_does_not_authenticate(managing: Client) -> None:
    """Others with odd secrets stay."""
    registry = managing.registry
    assert registry.authenticator
    box = registry.authenticator.secret_box(registry.log.view())
    for number, secret in enumerate((*STAND_INS, "<hidden>.", "hidden", "x")):
        accessor = f"00000000-0000-4000-8000-{number:012d}"
        sealed = box.seal(secret, accessor, bytes([number]) * NONCE_BYTES)
        row = Token(accessor, sealed, grants=Grants((GLOBAL_MANAGEMENT_ID,)))
        await registry._writer.propose(lambda stamp, row=row: set_acl(stamp, [row]))
        status, answer = await ask(managing, "GET", "/v1/acl/tokens", token=secret)
        assert status == (403 if secret in STAND_INS else 200), (secret, answer)


async def test_grpc_applies_same_token_checks_as_http(allowing: Allowing) -> None:
    request = registration_pb2.RegisterRequest(definition_json=b'{"Name": "web"}')
    async with allowing.client.channel() as channel:
        for token, status in (("<hidden>", "PERMISSION_DENIED"), (allowing.token, "OK"), ("", "OK")):
            call = registration(channel).Register(request, metadata=(("x-consul-token", token),))
            assert (await call.code()).name == status, token


# A server's own token, which stands for requests without one


async def test_server_default_token_cannot_be_revealed_or_logged_out(managing: Client) -> None:
    identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
    own = await managed(managing, "PUT", "/v1/acl/token", identity)
    await managed(managing, "PUT", "/v1/agent/token/default", {"Token": own["SecretID"]})
    status, shown = await ask(managing, "GET", "/v1/acl/token/self?expanded")
    assert (status, shown["AccessorID"], shown["SecretID"]) == (200, own["AccessorID"], "<hidden>")
    assert await ask(managing, "POST", "/v1/acl/logout") == (403, "ACL not found")
