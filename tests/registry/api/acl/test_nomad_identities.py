"""Nomad's workload identities, by the requests that the source of Nomad 2.0 sends. No Nomad runs here."""

import json
import time
from types import SimpleNamespace

import pytest

from registry.identity import local_keys
from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, make
from tests.support.control_plane.registry import running_registry
from tests.support.faults.multi_address_hosts import resolve
from tests.support.identity.key_server import KeyServer, answer
from tests.support.identity.tokens import encode_jwt, jwks, key
from weft.host.listening import listeners

METHOD = "nomad-workloads"
CLAIMS = ("consul_namespace", "nomad_namespace", "nomad_job_id", "nomad_task", "nomad_service")
READS_ALL = "".join(f'{kind}_prefix "" {{\n  policy = "read"\n}}\n' for kind in ("node", "service", "key"))
RULES = [
    {"BindType": "service", "BindName": "${value.nomad_service}", "Selector": '"nomad_service" in value'},
    {
        "BindType": "role",
        "BindName": "nomad-${value.nomad_namespace}-tasks",
        "Selector": '"nomad_service" not in value',
    },
]
NOMAD_UID = 54_320
UNSET = {"CreateIndex": 0, "ModifyIndex": 0}  # Consul's Go client sends these too


@pytest.fixture
async def nomad(tmp_path):
    server = await KeyServer(tmp_path).start(plaintext=True)
    server.says = answer(jwks("rsa").encode())
    yield server
    await server.stop()


@pytest.fixture
async def client():
    async with running_registry(acl=AclSettings(management=ManagementToken(MANAGEMENT))) as found:
        yield found


async def send(client, token, method, path, body=None):
    return await client.call(method, f"/v1/{path}", body, X_Consul_Token=token)


async def setup_consul(client, url):
    """Does as `nomad setup consul -y` does. Returns the warnings about the auth method."""
    status, *_ = await send(client, MANAGEMENT, "GET", "operator/license")
    assert status != 200, "Nomad would take this for Consul Enterprise, and create a namespace"
    for listed in ("auth-methods", "binding-rules", "policies", "roles"):
        assert (await send(client, MANAGEMENT, "GET", f"acl/{listed}"))[0] == 200
    config = {
        "JWKSURL": url,
        "JWTSupportedAlgs": ["RS256"],
        "BoundAudiences": ["consul.io"],
        "ClaimMappings": {name: name for name in CLAIMS},
    }
    method = {"Name": METHOD, "DisplayName": METHOD, "Type": "jwt", "TokenLocality": "local", **UNSET}
    method |= {"Config": config}
    status, headers, text = await send(client, MANAGEMENT, "PUT", "acl/auth-method", method)
    assert status == 200, text
    for rule in RULES:
        await make(
            client, MANAGEMENT, "/v1/acl/binding-rule", {"ID": "", "AuthMethod": METHOD, **rule, **UNSET}
        )
    policy = {"ID": "", "Name": "policy-nomad-tasks", "Rules": READS_ALL, "Datacenters": None, "Hash": None}
    await make(client, MANAGEMENT, "/v1/acl/policy", policy | UNSET)
    role = {"ID": "", "Name": "nomad-default-tasks", "Policies": [{"ID": "", "Name": policy["Name"]}]}
    await make(client, MANAGEMENT, "/v1/acl/role", role | UNSET | {"Hash": None})
    return headers["X-Weft-Warnings"]


async def log_in(client, **claims):
    now = int(time.time())
    claims |= {"aud": "consul.io", "nomad_namespace": "default", "nomad_job_id": "site"}
    claims |= {
        "sub": "global:default:site:site:site:consul_default",
        "iat": now,
        "nbf": now,
        "exp": now + 3600,
    }
    bearer = encode_jwt(claims, key("rsa"), "RS256", {"kid": "rsa"})
    body = {"AuthMethod": METHOD, "BearerToken": bearer, "Meta": {"requested_by": "nomad_task_site"}}
    status, _, text = await client.call("POST", "/v1/acl/login", body)
    return json.loads(text) if status == 200 else None


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
async def test_services_and_tasks_log_in_after_nomad_setup_consul(client, nomad, host):
    warnings = await setup_consul(client, f"http://{host}:{nomad.port}/.well-known/jwks.json")
    assert "logins may fail" not in warnings

    service = await log_in(client, nomad_service="site")
    task = await log_in(client, nomad_task="site")
    assert (service["ServiceIdentities"], service["Roles"]) == ([{"ServiceName": "site"}], [])
    assert [role["Name"] for role in task["Roles"]] == ["nomad-default-tasks"]
    for token, registers, reads_key in ((service, 200, 403), (task, 403, 404)):
        secret = token["SecretID"]
        assert (await send(client, secret, "GET", "acl/token/self?stale="))[0] == 200
        assert (await send(client, secret, "PUT", "agent/service/register", {"Name": "site"}))[0] == registers
        assert (await send(client, secret, "GET", "kv/site/greeting"))[0] == reads_key
        assert (await send(client, secret, "POST", "acl/logout"))[0] == 200
        assert (await send(client, secret, "GET", "acl/token/self"))[0] == 403


async def test_keys_over_plain_http_follow_no_redirect(client, nomad):
    nomad.says = answer(b"", "302 Found", f"Location: http://127.0.0.1:{nomad.port}/moved")
    assert "redirects are not followed" in await setup_consul(client, f"http://localhost:{nomad.port}/keys")
    assert await log_in(client, nomad_service="site") is None
    assert {head.split()[1] for head in nomad.asked} == {b"/keys"}


async def test_localhost_is_never_looked_up(client, nomad, monkeypatch):
    resolve(monkeypatch, "127.0.0.2", name="localhost")
    await setup_consul(client, f"http://localhost:{nomad.port}/keys")
    assert await log_in(client, nomad_service="site")


@pytest.mark.parametrize(("owner", "is_trusted"), [(0, True), (NOMAD_UID, True), (NOMAD_UID + 1, False)])
async def test_keys_over_plain_http_count_only_from_a_trusted_users_port(
    client, nomad, monkeypatch, owner, is_trusted
):
    found = [listener._replace(uid=owner) for listener in listeners(nomad.port)]
    monkeypatch.setattr(local_keys, "listeners", lambda _: found)
    monkeypatch.setattr(local_keys.pwd, "getpwnam", {"nomad": SimpleNamespace(pw_uid=NOMAD_UID)}.__getitem__)
    warnings = await setup_consul(client, f"http://localhost:{nomad.port}/keys")
    assert (f"the user {owner} holds this port" in warnings) != is_trusted
    assert bool(await log_in(client, nomad_service="site")) == bool(nomad.asked) == is_trusted


async def test_port_whose_owner_is_unknown_supplies_no_keys(client, nomad, monkeypatch):
    monkeypatch.setattr(local_keys, "listeners", lambda _: [])
    assert "no program is known" in await setup_consul(client, f"http://localhost:{nomad.port}/keys")
    assert await log_in(client, nomad_service="site") is None


async def test_tokens_of_running_tasks_outlast_a_rule_that_still_matches_them(client, nomad):
    await setup_consul(client, f"http://localhost:{nomad.port}/keys")
    tokens = [await log_in(client, nomad_service="site"), await log_in(client, nomad_task="site")]
    for rule in json.loads((await send(client, MANAGEMENT, "GET", "acl/binding-rules"))[2]):
        selector = f"{rule['Selector']} and value.nomad_namespace == default"
        await make(client, MANAGEMENT, f"/v1/acl/binding-rule/{rule['ID']}", rule | {"Selector": selector})
    for token in tokens:
        assert (await send(client, token["SecretID"], "GET", "acl/token/self"))[0] == 200
