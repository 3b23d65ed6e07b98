"""The entries of ingress gateways through the HTTP API."""

import os

import orjson
import pytest

from ca.sealing import Keyring, OperatorKey
from registry.catalog.cross_table.entries import set_config_entry
from registry.config_entries.api_rules import parse_client_entry
from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.identity.certificate_keys import CertificateKeys
from registry.mesh.compile import Settings
from registry.replica.writer import Writer
from tests.support.control_plane.acl_registry import guarded_registry
from tests.support.control_plane.catalog import compile_proxy
from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.ingress import SHOP, certificate, gateway, listener, route, rule, tcp_route
from weft.kernel.clock import SystemClock

SECRET = SHOP["PrivateKey"].splitlines()[2].encode()
JWT = {"JWT": {"Providers": [{"Name": "idp"}]}}


@pytest.fixture
async def client(tmp_path):
    async with running_registry(data_dir=tmp_path / "data") as running:
        yield running


def ingress(*services, **more):
    return {
        "Kind": "ingress-gateway",
        "Name": "in",
        "Listeners": [{"Port": 80, "Services": services, **more}],
    }


def by_pattern(pattern, **filters):
    return route(rule(**filters) | {"Matches": [{"Path": {"Match": "regex", "Value": pattern}}]})


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        (ingress({"Name": "*"}), "tcp takes one named service"),
        (ingress(*({"Name": it, "Hosts": ["a.test"]} for it in "ab"), Protocol="http"), "also has 'a.test'"),
        (ingress({"Name": "a"}, TLS={"SDS": {"ClusterName": "x"}}), "write an inline-certificate"),
        (gateway(listener(80), listener(80, Name="b")), "different host names"),
        (gateway(listener(80), listener(80, "shop", Name="b", Hostname="b")), "same TLS settings"),
        (gateway(listener(80, Protocol="tcp", Override=JWT)), "not support host names or JWTs"),
        (gateway(listener(80, TLS={"MinVersion": "TLSv1_3"})), "TLS is off"),
        (gateway(listener(80, "shop", TLS={"MinVersion": "TLSv1_0"})), "must be one of"),
        (gateway(listener(80), TrustedProxies=["lb"]), "must be an IP or CIDR"),
        (route(Hostnames=["a.*.test"]), "must be a host like"),
        (route(rule("api")), "must begin with /"),
        (route(rule(Headers=[{"Set": {"a": " b"}}])), "invalid header value"),
        (route(rule(URLRewrite={"Path": "/a b"})), "percent-encode it"),
        (route({"Services": [{"Name": "a"}, {"Name": "b", "Filters": JWT}]}), "move the rest to the rule"),
        (by_pattern("("), "Path.Value"),
        (by_pattern("/.*", URLRewrite={"Path": "/"}), "needs Path.Match"),
    ],
)
def test_invalid_gateway_entry_is_rejected(entry, message):
    with pytest.raises(InvalidEntry, match=message):
        parse_client_entry(orjson.dumps(entry))


async def test_certificate_private_key_is_hidden_in_reads_and_stored_encrypted(client, tmp_path):
    await client.put("/v1/config", SHOP | {"Certificate": SHOP["PrivateKey"] + SHOP["Certificate"]})
    (shown,) = await client.get("/v1/config/inline-certificate")
    assert (shown["PrivateKey"], shown["Certificate"]) == ("<hidden>", SHOP["Certificate"])
    stored = b"".join(it.read_bytes() for it in (tmp_path / "data").rglob("*") if it.is_file())
    assert SHOP["Certificate"].splitlines()[2].encode() in stored
    assert SECRET not in stored
    for again in (shown, SHOP):
        await client.put("/v1/config", again)
        assert await client.get("/v1/config/inline-certificate/shop") == shown


async def test_an_unusable_certificate_is_refused(client):
    for change, message in (
        ({"Certificate": certificate("b", "b.test")["Certificate"]}, b"does not match the first certificate"),
        ({"Certificate": SHOP["PrivateKey"]}, b"is not a certificate"),
        ({"PrivateKey": SHOP["PrivateKey"][:-30]}, b"has no END"),
        ({"PrivateKey": "<hidden>"}, b"no stored key"),
    ):
        status, _, body = await client.call("PUT", "/v1/config", SHOP | change)
        assert (status, message in body, SECRET in body) == (400, True, False), body


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_certificate_keys_are_resealed_on_operator_key_rotation(client, is_deleted):
    old, new = OperatorKey(b"o" * 32), OperatorKey(b"n" * 32)
    before, both, after = (CertificateKeys(Keyring(it), os.urandom) for it in ([old], [new, old], [new]))
    writer = Writer(client.registry.log, SystemClock(), os.urandom)
    await client.register({"Kind": "api-gateway", "Name": "edge"})
    await client.put("/v1/config", gateway(listener(443, "shop")))
    body = encode_entry(before.seal_entry(writer.view(), entry_from_json(SHOP)))
    await writer.propose(lambda stamp: set_config_entry(stamp, body))

    def sent():
        return after.add_private_keys(
            state := writer.view(), compile_proxy(state, "dc1/n1/edge", Settings(True))
        )["ingress"]

    without = sent()
    if is_deleted:
        await client.call("DELETE", "/v1/config/inline-certificate/shop")
    await both.reseal(writer)
    if is_deleted:
        await client.put("/v1/mesh/undo/3")
    assert [it.ingress.certificates["shop"].key_pem for it in (without, sent())] == ["", SHOP["PrivateKey"]]
    assert without.version != sent().version


async def test_entry_status_reports_unresolved_references(client):
    async def reasons(path, *entries):
        before = await client.index(f"/v1/config/{path}")
        for entry in entries:
            await client.put("/v1/config", entry)
        found = await client.get(f"/v1/config/{path}?index={before}")
        return [it["Reason"] for it in found["Status"]["Conditions"] if it["Status"] == "False"]

    assert await reasons("http-route/shop", route(rule(**JWT))) == ["JWTProvidersNotFound", "GatewayNotFound"]
    assert await reasons("api-gateway/edge", gateway(listener(1, "shop", Protocol="tcp"))) == [
        "InvalidCertificateRef"
    ]
    assert await reasons("api-gateway/edge", SHOP) == []
    assert await reasons("tcp-route/b", tcp_route("b")) == []
    assert await reasons("tcp-route/a", tcp_route("a")) == ["FailedToBind"]
    assert await reasons("http-route/shop", route(rule())) == ["FailedToBind"]
    assert await reasons("http-route/shop", gateway(listener(1))) == []


async def test_route_exceeding_gateway_match_limit_is_rejected(client, monkeypatch):
    monkeypatch.setattr("registry.mesh.gateways.ingress_bindings.MATCHES_MAX", 2)
    for _ in range(2):
        await client.put("/v1/config", route(rule(), rule()))
    status, _, body = await client.call("PUT", "/v1/config", route(rule(), Name="more"))
    assert (status, b"would have 3 matches" in body) == (400, True)


async def test_gateways_and_their_services_are_listed(client):
    await client.register({"Kind": "ingress-gateway", "Name": "in"})
    await client.register({"Kind": "api-gateway", "Name": "edge"})
    await client.register({"Name": "edge", "ID": "no-gateway"})
    for entry in (ingress({"Name": "web"}), gateway(listener(80)), route(rule(), Hostnames=["a.test"])):
        await client.put("/v1/config", entry)
    assert {it["Service"]["ID"] for it in await client.get("/v1/health/ingress/web")} == {"in", "edge"}
    assert await client.get("/v1/health/ingress/db") == []
    (row,) = await client.get("/v1/catalog/gateway-services/edge")
    assert (row["Service"], row["Port"], row["Hosts"]) == ({"Name": "web"}, 80, ["a.test"])
    await client.put(
        "/v1/config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}
    )
    (row,) = await client.get("/v1/catalog/gateway-services/out")
    assert (row["Service"], row["GatewayKind"]) == ({"Name": "db"}, "terminating-gateway")


async def test_gateway_service_lists_are_filtered_by_acls():
    async with guarded_registry() as guarded:
        services = [{"Name": "web"}, {"Name": "db"}, {"Name": "web", "Peer": "west"}]
        await guarded.told("PUT", "/v1/agent/service/register", {"Kind": "api-gateway", "Name": "edge"})
        rules = [f'{it} {{ policy = "read" }}' for it in ('node "n1"', 'service "web"', 'service "edge"')]
        without_gateway, secret = [await guarded.secret("\n".join(it)) for it in (rules[:2], rules)]
        for entry in (SHOP, gateway(listener(80)), route({"Services": services})):
            assert (await guarded.call("PUT", "/v1/config", entry, secret))[0] == 403
            await guarded.told("PUT", "/v1/config", entry)
        paths = ("catalog/gateway-services/edge", "health/ingress/web", "health/ingress/db")
        for token, counts in ((secret, [1, 1, 0]), (without_gateway, [0, 0, 0])):
            assert [len(await guarded.told("GET", f"/v1/{it}", token=token)) for it in paths] == counts


async def test_gateway_credential_requires_mesh_read():
    async with guarded_registry() as guarded:
        rules = 'service_prefix "" { policy = "write" }\n'
        for more, status in (("", 403), ('mesh = "read"', 200)):
            secret = await guarded.secret(rules + more)
            for kind in ("api-gateway", "ingress-gateway"):
                body = {"Kind": kind, "Name": kind}
                assert (await guarded.call("PUT", "/v1/agent/service/register?credential", body, secret))[
                    0
                ] == status
