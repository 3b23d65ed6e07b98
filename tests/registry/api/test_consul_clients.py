"""What Consul's clients send, and what they expect back."""

import asyncio
import base64
import json
import os

import dns.name
import pytest

from registry.acl.rules import InvalidRules, normalize_rules, parse_rules
from registry.catalog.apply import apply
from registry.catalog.command import Stamp
from registry.catalog.cross_table.registrations import register
from registry.catalog.cross_table.txn import build_txn
from registry.catalog.old_logs import Since
from registry.catalog.state import State
from registry.catalog.tables.checks import Check
from registry.catalog.tables.nodes import Node
from registry.catalog.tables.services import Service
from registry.config_entries.mesh_wide import decode_jwks
from registry.dns.names import parse_name
from registry.identity.management import ManagementToken
from registry.mesh.endpoints import endpoints
from registry.processes.settings import AclSettings
from tests.support.control_plane.registry import running_registry
from tests.support.identity.tokens import jwks
from weft.pb.catalog.v1 import kv_pb2, txn_pb2

REGISTER = "/v1/catalog/register"
NODE = {"Node": "Scanner", "Address": "10.3.0.4"}
TOKEN = "5b8e0f13-7a4c-42d9-96e7-c1d2a3f4b5c6"


@pytest.fixture
async def client():
    async with running_registry(acl=AclSettings(True, ManagementToken(TOKEN))) as found:
        found.http.headers["X-Consul-Token"] = TOKEN
        yield found


async def refusal(client, method, path, body=None):
    status, _, said = await client.call(method, path, body)
    return f"{status} {said.decode()}"


async def test_go_client_zero_values_mean_defaults(client):
    await client.put(REGISTER, NODE | {"Service": {"Service": "a", "Weights": {"Passing": 0, "Warning": 0}}})
    assert (await client.get("/v1/catalog/service/a"))[0]["ServiceWeights"] == {"Passing": 1, "Warning": 1}
    path, zeros = "/v1/operator/autopilot/configuration", {"MaxTrailingLogs": 0, "LastContactThreshold": "0s"}
    assert await client.put(path, zeros) == b"true"
    assert await client.put(f"{path}?cas={2**64 - 1}", zeros) == b"false"


async def test_external_check_definition_round_trips(client):
    definition = {"TCP": "10.3.0.4:631", "Interval": "5s"}
    check = {"CheckID": "ink", "Definition": definition}
    await client.put(REGISTER, NODE | {"NodeMeta": {"floor": "2"}, "Check": check})
    (found,) = await client.get("/v1/health/state/any?node-meta=floor:2")
    assert (found["Name"], found["Definition"]) == ("", definition)
    written = json.loads(await client.put("/v1/txn", [{"Check": {"Verb": "cas", "Check": found}}]))
    assert written["Results"][0]["Check"]["Definition"] == definition


async def test_health_api_hides_definition_of_locally_run_check(client):
    check = {"HTTP": client.url("/"), "Interval": "1h", "Header": {"X-Key": ["hush"]}}
    await client.register({"Name": "a", "Check": check})
    assert [it["Definition"] for it in await client.get("/v1/health/checks/a")] == [{}]


async def test_consul_esm_can_register_node_and_create_session(client):
    await client.put(REGISTER, {"Node": "esm:1:node", "SkipNodeUpdate": True, "Service": {"Service": "esm"}})
    await client.put("/v1/session/create", {"Node": "esm:1:node", "Checks": []})
    (session,) = await client.get("/v1/session/node/esm:1:node")
    assert session["ServiceChecks"] is None
    assert len((await client.get("/v1/agent/self"))["Coord"]["Vec"]) == 8


async def test_instance_without_address_is_excluded_from_endpoints(client):
    native = {"Service": "a", "Port": 1, "Connect": {"Native": True}}
    for node in (NODE, {"Node": "nowhere", "SkipNodeUpdate": True}):
        await client.put(REGISTER, node | {"Service": native})
    assert [it.address for it in endpoints(client.registry.log.view(), "a").endpoints] == ["10.3.0.4"]


async def test_service_name_with_slash_is_allowed_only_outside_mesh(client):
    await client.register({"Name": "east/mill", "Port": 1})
    assert len(await client.get("/v1/catalog/service/east/mill")) == 1
    meshed = {"Name": "east/kiln", "Port": 1, "Connect": {"SidecarService": {}}}
    assert (await refusal(client, "PUT", "/v1/agent/service/register", meshed)).startswith("400")


async def test_kv_key_with_double_slash_is_distinct_from_single_slash_key(client):
    await client.put("/v1/kv/a/b", b"1")
    await client.put("/v1/kv/a//b", b"2")
    assert await client.get("/v1/kv/a?keys") == ["a//b", "a/b"]
    await client.call("DELETE", "/v1/kv/a//b")
    assert await refusal(client, "GET", "/v1/kv/a/b?raw") == "200 1"


async def test_transaction_accepts_up_to_128_operations(client):
    for count in (80, 128):
        await client.put("/v1/txn", [{"KV": {"Verb": "set", "Key": f"k{n}"}} for n in range(count)])
        assert len(await client.get("/v1/kv/k?keys")) == count


@pytest.mark.invariant("versions")
def test_old_command_keeps_stricter_validation():
    stamp, node = Stamp(1, os.urandom(16)), Node("n", "10.0.0.1", "dc1")
    write = txn_pb2.TxnOp(kv=kv_pb2.KvOp(verb=kv_pb2.KvOp.SET, key="k"))
    short = build_txn(stamp, txn_pb2.Txn(ops=[write] * 64))
    short.version = Since.LONG_TRANSACTIONS - 1
    assert not apply(State(), short, 1).answer.code
    for command in (
        build_txn(stamp, txn_pb2.Txn(ops=[write] * 65)),
        register(stamp, Node("a:b", "10.0.0.1", "dc1")),
        register(stamp, Node("n", "", "dc1")),
        register(stamp, node, [Service(node="n", id="a", name="a/b", datacenter="dc1")]),
        register(stamp, node, (), [Check(node="n", id="a", name="", status="passing")]),
    ):
        assert apply(State(), command, 1).answer.message == ""
        command.version = Since.LONG_TRANSACTIONS if command.HasField("txn") else Since.WIDE_NAMES
        assert apply(State(), command, 1).answer.message == ""
        command.version -= 1
        assert apply(State(), command, 1).answer.code


@pytest.mark.parametrize("text", ['operator = "deny"\noperator = "read"', 'Operator = "DENY"'])
def test_consul_acl_syntax_variants_are_accepted_only_in_new_policies(text):
    assert parse_rules(normalize_rules(text)) == parse_rules('operator = "deny"')
    with pytest.raises(InvalidRules):
        parse_rules(text)


async def test_name_lookup_is_case_insensitive_but_prefers_exact_match(client):
    path = "/v1/health/service/mill"
    waiting = asyncio.ensure_future(client.get(f"{path}?index={await client.index(path)}&wait=15s"))
    await client.put(REGISTER, NODE | {"Service": {"Service": "Mill"}})
    assert [it["Service"]["ID"] for it in await waiting] == ["Mill"]
    assert (await client.get("/v1/catalog/node/sCANNER"))["Node"]["Node"] == "Scanner"
    await client.put(REGISTER, NODE | {"Service": {"Service": "mill"}})
    assert [it["Service"]["ID"] for it in await client.get(path)] == ["mill"]
    assert len(await client.get("/v1/catalog/service/MILL")) == 2
    before = await client.index("/v1/catalog/service/MILL")
    await client.put("/v1/catalog/deregister", {"Node": "Scanner"})
    assert await client.index("/v1/catalog/service/MILL") > before


async def test_short_session_ttl_gets_consul_error_text(client):
    said = await refusal(client, "PUT", "/v1/session/create", {"TTL": "3s"})
    assert said == "500 Invalid Session TTL '3000000000', must be between [10s=24h0m0s]"


async def test_reported_version_satisfies_nomad_minimum(client):
    version = (await client.get("/v1/agent/self"))["Config"]["Version"]
    assert tuple(map(int, version.split("."))) >= (1, 8, 0)
    assert (await client.get("/v1/catalog/service/consul"))[0]["ServiceMeta"]["version"] == version


def test_prepared_query_accepts_rfc2782_srv_name():
    rfc, plain = (parse_name(dns.name.from_text(f"{it}.query.consul")) for it in ("_a.b._tcp", "a.b"))
    assert rfc == plain


async def test_utf16_jwks_is_rejected(client):
    def provider(encoding):
        text = base64.encodebytes(jwks("p256").encode(encoding))
        return {
            "Kind": "jwt-provider",
            "Name": "a",
            "Audiences": ["*"],
            "JSONWebKeySet": {"Local": {"JWKS": text.decode()}},
        }

    await client.put("/v1/config", provider("utf-8-sig"))
    said = await refusal(client, "PUT", "/v1/config", provider("utf-16"))
    assert said.startswith("400")
    assert "must be base64 of UTF-8 JSON" in said


async def test_durations_are_numeric_in_fields_where_consul_go_client_expects_it(client):
    balancer = {
        "Policy": "maglev",
        "HashPolicies": [{"Field": "cookie", "FieldValue": "a", "CookieConfig": {"TTL": "2s"}}],
    }
    entry = {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "3s", "LoadBalancer": balancer}
    await client.put("/v1/config", json.dumps(entry).encode("utf-16"))
    found = await client.get("/v1/config/service-resolver/a")
    assert found["LoadBalancer"]["HashPolicies"][0]["CookieConfig"] == {"TTL": 2 * 10**9}
    assert found["ConnectTimeout"] == "3s"
    assert '"TTL":2000000000' in await refusal(client, "GET", "/v1/discovery-chain/a")
    assert 'such as "3s"' in await refusal(client, "PUT", "/v1/config", entry | {"ConnectTimeout": 3})


async def test_server_id_and_address_agree_across_endpoints(client):
    (server,) = (await client.get("/v1/operator/raft/configuration"))["Servers"]
    assert await client.get("/v1/status/leader") == server["Address"]
    assert (await client.get("/v1/catalog/nodes"))[0]["ID"] == server["ID"]
    assert (await client.get("/v1/agent/members"))[0]["Tags"]["id"] == server["ID"]


async def test_token_endpoints_match_consul_client_expectations(client):
    assert {it["SecretID"] for it in await client.get("/v1/acl/tokens")} == {"anonymous", TOKEN}
    for path in ("/v1/acl/tokens", "/v1/snapshot"):
        assert {"X-Consul-KnownLeader", "X-Consul-LastContact"} <= (await client.call("GET", path))[1].keys()
    accessor = "ABCDEF00-0000-4000-8000-00000000000A"
    await client.put("/v1/acl/token", {"AccessorID": accessor})
    assert (await client.get(f"/v1/acl/token/{accessor}"))["AccessorID"] == accessor
    assert "only filter by one" in await refusal(client, "GET", "/v1/acl/tokens?servicename=a&authmethod=b")
    assert "zone" in await refusal(client, "PUT", "/v1/acl/token", {"ExpirationTime": "2099-01-01T00:00:00"})


async def test_intention_id_must_be_uuid(client):
    assert "UUID" in await refusal(client, "GET", "/v1/connect/intentions/mill")


async def test_responses_match_py_consul_expectations(client):
    own = await client.get("/v1/agent/self")
    assert own["Member"] in await client.get("/v1/agent/members")
    assert own["Stats"]["consul"]["leader_addr"] == await client.get("/v1/status/leader")
    assert (await client.get("/v1/operator/usage"))["KnownLeader"] is True
    assert "UUID" in await refusal(client, "GET", "/v1/acl/policy/mill")
    await client.put("/v1/agent/check/register", {"Name": "a", "TCP": client.registry.http, "Interval": 10})


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16-le"])
def test_jwks_stored_by_first_release_still_decodes(encoding):
    text = '{"keys": [{"kty": "EC"}]}'
    assert decode_jwks(base64.b64encode(text.encode(encoding)).decode()) == text


def test_stored_jwks_with_surplus_padding_decodes():
    text = '{"keys": [{"kty": "EC"}]}  '
    assert decode_jwks(base64.b64encode(text.encode()).decode() + "==") == text
