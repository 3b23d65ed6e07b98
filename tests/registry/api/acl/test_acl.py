"""`/v1/acl/*` by Consul's client. What every route says to whom is in tests/registry/access."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import consul
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import Client, running_registry
from tests.support.identity.tokens import encode_jwt


@pytest.fixture
async def guarded() -> AsyncIterator[Client]:
    async with running_registry(acl=AclSettings()) as found:
        yield found


def py_consul(client: Client, token: str = "") -> Any:
    host, _, port = client.registry.http.partition(":")
    return consul.Consul(host=host, port=int(port), token=token or None)


async def test_acl_endpoints_return_401_when_disabled(client: Client) -> None:
    for path in ("/v1/acl/tokens", "/v1/acl/policies", "/v1/acl/token/self"):
        assert (await client.call("GET", path))[::2] == (401, b"ACL support disabled")
    assert (await client.call("PUT", "/v1/acl/bootstrap"))[0] == 401


async def test_bootstrap_works_only_once(guarded: Client) -> None:
    secret = await bootstrap(guarded)
    status, _, body = await guarded.call("PUT", "/v1/acl/bootstrap")
    assert status == 403
    assert body.startswith(b"Permission denied: ACL bootstrap no longer allowed (reset index: ")
    status, headers, _ = await guarded.call("GET", "/v1/acl/tokens", X_Consul_Token=secret)
    assert (status, headers["X-Consul-Default-ACL-Policy"]) == (200, "deny")


async def test_configured_management_token_resolves_before_it_is_committed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An agent that starts together with the servers asks what its token may do."""
    monkeypatch.setattr("registry.cluster.operator_token.OperatorToken.write", AsyncMock())
    management = ManagementToken("0e8a1e0b-7a4f-4c3b-9d6e-1f2a3b4c5d6e")
    headers = {"X_Consul_Token": management.secret}
    async with running_registry(acl=AclSettings(management=management)) as client:
        listed = json.loads((await client.call("GET", "/v1/acl/tokens", **headers))[2])
        status, _, body = await client.call("GET", "/v1/acl/token/self?expanded", **headers)
        query = {"Name": "q", "Token": management.secret, "Service": {"Service": "web"}}
        await client.call("POST", "/v1/query", query, **headers)
        executed = await client.call("GET", "/v1/query/q/execute")
    assert executed[0] == 200, "it may own a prepared query"
    assert management.accessor_id not in {row["AccessorID"] for row in listed}
    assert status == 200, body
    shown = json.loads(body)
    assert shown["AccessorID"] == management.accessor_id
    assert [row["Name"] for row in shown["ExpandedPolicies"]] == ["global-management"]


async def test_py_consul_manages_acls(guarded: Client) -> None:
    management = await bootstrap(guarded)

    def story() -> None:
        acl = py_consul(guarded, management).acl
        rules = {"service_prefix": {"": {"policy": "read"}}, "node_prefix": {"": {"policy": "read"}}}
        policy = acl.policy.create("reader", rules=rules, description="reads")
        assert acl.policy.read(policy["ID"])["Rules"] == json.dumps(rules)
        assert "reader" in {row["Name"] for row in acl.policy.list()}
        role = acl.role.create("readers", policies_id=[policy["ID"]])
        assert acl.role.read(role["ID"])["Policies"] == [{"ID": policy["ID"], "Name": "reader"}]
        token = acl.token.create(policies_name=["reader"], description="for tests")
        assert acl.token.read(token["AccessorID"])["SecretID"] == token["SecretID"]
        clone = acl.token.clone(token["AccessorID"], description="again")
        assert clone["SecretID"] != token["SecretID"]
        assert {token["AccessorID"], clone["AccessorID"]} <= {row["AccessorID"] for row in acl.token.list()}
        mine = py_consul(guarded, token["SecretID"])
        assert mine.acl.token.read_self()["AccessorID"] == token["AccessorID"]
        assert "consul" in mine.catalog.services()[1]
        with pytest.raises(consul.ACLPermissionDenied, match=r"lacks permission 'service:write' on"):
            mine.agent.service.register("web")
        assert acl.token.delete(token["AccessorID"])
        with pytest.raises(consul.ACLPermissionDenied, match="ACL not found"):
            mine.catalog.services()
        assert acl.role.delete(role["ID"])
        assert acl.policy.delete(policy["ID"])

    await asyncio.to_thread(story)


async def test_service_identity_can_act_only_as_its_service(guarded: Client) -> None:
    management = await bootstrap(guarded)
    token = await make(guarded, management, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    secret = token["SecretID"]
    web = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}
    register = "/v1/agent/service/register"
    assert (await guarded.call("PUT", register, web, X_Consul_Token=secret))[0] == 200
    for other in ({"Name": "db"}, {"Name": "db", "ID": "web"}):
        assert (await guarded.call("PUT", register, other, X_Consul_Token=secret))[0] == 403
    await make(guarded, management, "/v1/acl/policy", {"Name": "x", "Rules": ""})
    assert (await guarded.call("PUT", register, {"Name": "db"}, X_Consul_Token=management))[0] == 200
    # Not by taking the id of another service either.
    assert (await guarded.call("PUT", register, {"Name": "web", "ID": "db"}, X_Consul_Token=secret))[0] == 403
    assert (await guarded.call("PUT", "/v1/agent/service/deregister/db", X_Consul_Token=secret))[0] == 403
    leaf = "/v1/agent/connect/ca/leaf/"
    assert (await guarded.call("GET", leaf + "web", X_Consul_Token=secret))[0] == 200
    assert (await guarded.call("GET", leaf + "db", X_Consul_Token=secret))[0] == 403


async def test_lists_omit_unreadable_rows_and_set_filtered_header(guarded: Client) -> None:
    management = await bootstrap(guarded)
    for name in ("web", "db"):
        await guarded.call("PUT", "/v1/agent/service/register", {"Name": name}, X_Consul_Token=management)
    rules = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
    await make(guarded, management, "/v1/acl/policy", {"Name": "web-only", "Rules": rules})
    token = await make(guarded, management, "/v1/acl/token", {"Policies": [{"Name": "web-only"}]})
    status, headers, body = await guarded.call(
        "GET", "/v1/catalog/services", X_Consul_Token=token["SecretID"]
    )
    assert (status, body) == (200, b'{"web":[]}')
    assert headers["X-Consul-Results-Filtered-By-ACLs"] == "true"
    status, headers, body = await guarded.call("GET", "/v1/catalog/services")
    assert (status, body) == (200, b"{}")
    assert "X-Consul-Results-Filtered-By-ACLs" not in headers
    _, headers, _ = await guarded.call("GET", "/v1/catalog/services", X_Consul_Token=management)
    assert "X-Consul-Results-Filtered-By-ACLs" not in headers
    _, _, body = await guarded.call("GET", "/v1/health/service/db", X_Consul_Token=token["SecretID"])
    assert body == b"[]"


async def test_a_changed_policy_is_in_force_at_the_next_request(guarded: Client) -> None:
    management = await bootstrap(guarded)
    policy = await make(guarded, management, "/v1/acl/policy", {"Name": "p", "Rules": 'operator = "read"'})
    token = await make(guarded, management, "/v1/acl/token", {"Policies": [{"Name": "p"}]})
    path, secret = "/v1/operator/autopilot/configuration", token["SecretID"]
    assert (await guarded.call("GET", path, X_Consul_Token=secret))[0] == 200
    change = {"Name": "p", "Rules": 'operator = "deny"'}
    await make(guarded, management, f"/v1/acl/policy/{policy['ID']}", change)
    status, _, body = await guarded.call("GET", path, X_Consul_Token=secret)
    assert (status, body.decode()) == (
        403,
        f"Permission denied: token with AccessorID '{token['AccessorID']}' lacks permission 'operator:read'",
    )


@pytest.mark.invariant("rights")
async def test_blocking_query_rechecks_token_before_responding(guarded: Client) -> None:
    management = await bootstrap(guarded)
    rules = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
    await make(guarded, management, "/v1/acl/policy", {"Name": "p", "Rules": rules})
    token = await make(guarded, management, "/v1/acl/token", {"Policies": [{"Name": "p"}]})
    secret = token["SecretID"]
    _, headers, _ = await guarded.call("GET", "/v1/health/service/web", X_Consul_Token=secret)
    parked = asyncio.create_task(
        guarded.call(
            "GET", f"/v1/health/service/web?wait=20s&index={headers['X-Consul-Index']}", X_Consul_Token=secret
        )
    )
    await guarded.call("DELETE", f"/v1/acl/token/{token['AccessorID']}", X_Consul_Token=management)
    await guarded.call("PUT", "/v1/agent/service/register", {"Name": "web"}, X_Consul_Token=management)
    assert (await parked)[::2] == (403, b"ACL not found")


async def test_reading_secrets_of_other_tokens_requires_acl_write(guarded: Client) -> None:
    management = await bootstrap(guarded)
    await make(guarded, management, "/v1/acl/policy", {"Name": "p", "Rules": 'acl = "read"'})
    token = await make(guarded, management, "/v1/acl/token", {"Policies": [{"Name": "p"}]})
    _, _, body = await guarded.call("GET", "/v1/acl/tokens", X_Consul_Token=token["SecretID"])
    assert token["SecretID"].encode() not in body
    assert management.encode() not in body
    assert b"<hidden>" in body
    _, _, body = await guarded.call("GET", "/v1/acl/token/self", X_Consul_Token=token["SecretID"])
    assert token["SecretID"].encode() in body


async def test_jwt_login_applies_binding_rules_and_logout_deletes_token(guarded: Client) -> None:
    management = await bootstrap(guarded)
    key = ec.generate_private_key(ec.SECP256R1())
    pem = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    config = {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [pem],
        "JWTSupportedAlgs": ["ES256"],
        "ClaimMappings": {"sub": "name"},
    }
    method = {"Name": "ci", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config}
    await make(guarded, management, "/v1/acl/auth-method", method)
    rule = {"AuthMethod": "ci", "BindType": "service", "BindName": "${value.name}"}
    await make(guarded, management, "/v1/acl/binding-rule", rule)
    bearer = encode_jwt({"sub": "web", "iat": time.time(), "exp": time.time() + 600}, key, algorithm="ES256")

    def story() -> None:
        client = py_consul(guarded)
        token = client.acl.login("ci", bearer, {"job": "7"})
        assert token["ServiceIdentities"] == [{"ServiceName": "web"}]
        assert token["Description"] == "token created via login: job=7"
        assert token["ExpirationTime"]
        mine = py_consul(guarded, token["SecretID"])
        assert mine.agent.service.register("web")
        assert client.acl.logout(token["SecretID"])
        with pytest.raises(consul.ACLPermissionDenied, match="ACL not found"):
            mine.agent.services()
        with pytest.raises(consul.ACLPermissionDenied, match="not signed by a key"):
            client.acl.login("ci", bearer[:-4] + "AAAA")

    await asyncio.to_thread(story)
    status, _, _ = await guarded.call("POST", "/v1/acl/logout", X_Consul_Token=management)
    assert status == 403  # no login has made it
