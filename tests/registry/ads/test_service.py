"""Who gets a stream, for how long, and with which secrets."""

import os
import re

import pytest

from ca.bundle import chain_to_pem
from registry.ads import service, stream
from registry.ads.credentials import FOLDER, CredentialStore
from registry.ads.secrets import build_secrets
from registry.errors import NotFound
from registry.identity.credentials import Credentials
from registry.xds.contract import PROXY_KEY
from registry.xds.names import CLUSTER, LISTENER, PUBLIC_LISTENER, ROUTE, SECRET
from tests.registry.ads.streams import connected, ending, next_leaf
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.catalog import add_server
from tests.support.identity.pki import Domain
from tests.support.waiting import until
from weft.identity.credential import load
from weft.identity.svid import spiffe_id
from weft.mesh_client import renewal
from weft.pb.mesh.v1.mesh_pb2 import TrustBundle
from weft.pb.vendor.envoy.v3.discovery_pb2 import DiscoveryRequest
from weft.pb.vendor.envoy.v3.tls_pb2 import Secret, SPIFFECertValidatorConfig


@pytest.fixture
def rotate(site, monkeypatch):
    monkeypatch.setattr(renewal, "ROTATION_SPREAD_S", 0)
    return lambda: site.told("PUT", "/v1/connect/ca/configuration?rotate=true", {})


@pytest.mark.parametrize(
    ("secret", "node", "code", "words"),
    [
        ("", {}, "PERMISSION_DENIED", ("anonymous token lacks permission 'service:write'", "--token-file")),
        ("unknown", {}, "PERMISSION_DENIED", ("ACL not found", "--token-file")),
        (None, {"id": "orders-sidecar-proxy"}, "PERMISSION_DENIED", ("'service:write' on \"orders\"",)),
        (None, {"id": "web"}, "NOT_FOUND", ("Connect.SidecarService",)),
        (None, {"user_agent_version": "1.20.0"}, "INVALID_ARGUMENT", ("1.20.0", "install Envoy")),
        (None, {"user_agent_version": ""}, "INVALID_ARGUMENT", ("install Envoy",)),
        (None, {"user_agent_name": "other"}, "INVALID_ARGUMENT", ("'other' is unknown: use Envoy",)),
    ],
)
async def test_bad_input_ends_stream_with_one_line_hint(site, token, secret, node, code, words):
    async with connected(site, token["SecretID"] if secret is None else secret, **node) as call:
        status, line = await ending(call)
    assert status == code and all(it in line for it in words) and "\n" not in line


async def test_proxy_id_in_metadata_overrides_node_id(site):
    async with connected(site, MANAGEMENT, (PROXY_KEY, "orders-sidecar-proxy")) as call:
        assert spiffe_id(await next_leaf(call)).service == "orders"


async def test_clusters_name_a_leaf_that_only_this_credential_has(site):
    """Or a call between the new clusters and the new leaf would keep a connection with the revoked one."""
    proxy = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9191}]}
    web = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Proxy": proxy}}}
    await site.told("PUT", "/v1/agent/service/register", web)
    async with connected(site, MANAGEMENT) as call:
        leaves = await call.read()
        await call.write(DiscoveryRequest(type_url=CLUSTER))
        clusters = b"".join(resource.value for resource in (await call.read()).resources)
        (name,) = set(re.findall(rb"leaf/[0-9a-f]{16}", clusters))
        await call.write(
            DiscoveryRequest(type_url=SECRET, resource_names=[name], response_nonce=leaves.nonce)
        )
        named, general = (
            Secret.FromString(response.resources[0].value) for response in (await call.read(), leaves)
        )
        assert named.tls_certificate == general.tls_certificate


async def test_token_deletion_closes_only_xds_streams_using_that_token(site, token, monkeypatch):
    monkeypatch.setattr(stream, "RECHECK_S", 0.05)
    async with connected(site, MANAGEMENT) as other, connected(site, token["SecretID"]) as call:
        assert await next_leaf(call) == await next_leaf(other)
        await site.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        assert (await ending(call))[0] == "PERMISSION_DENIED"
        await other.write(DiscoveryRequest(type_url=LISTENER))
        assert (await other.read()).resources


@pytest.mark.parametrize("has_run", [False, True])
async def test_ended_token_keeps_a_client_that_has_run_and_starts_none(site, token, has_run):
    web = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
    await site.told("PUT", "/v1/agent/service/register", web, token["SecretID"])
    if has_run:
        async with connected(site, token["SecretID"]) as call:
            await next_leaf(call)
    await site.told("DELETE", f"/v1/acl/token/{token['AccessorID']}?credentials=keep")
    async with connected(site, token["SecretID"]) as call:
        assert await next_leaf(call) if has_run else (await ending(call))[0] == "PERMISSION_DENIED"


async def test_credential_of_a_sidecar_gets_no_second_key(site):
    web = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
    credential = await site.told("PUT", "/v1/agent/service/register?credential", web)
    async with connected(site, credential["Secret"]) as call:
        assert (await ending(call))[0] == "PERMISSION_DENIED"


async def test_root_rotation_sends_new_leaf_only_to_valid_tokens(site, token, rotate):
    async with connected(site, MANAGEMENT) as other, connected(site, token["SecretID"]) as call:
        old, _ = await next_leaf(call), await next_leaf(other)
        await site.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        await rotate()
        new = await next_leaf(other)
        assert new.issuer != old.issuer and new.public_key() != old.public_key()
        assert (await ending(call))[0] == "PERMISSION_DENIED"


async def test_stream_ends_when_proxy_id_moves_to_other_service(site, token):
    async with connected(site, token["SecretID"]) as call:
        await next_leaf(call)
        other = {"ID": "web", "Name": "bank", "Port": 1, "Connect": {"SidecarService": {"Checks": []}}}
        await site.told("PUT", "/v1/agent/service/register", other)
        assert (await ending(call))[0] in ("ABORTED", "PERMISSION_DENIED")


async def test_credential_is_persisted_until_proxy_is_deregistered(site, token, tmp_path, monkeypatch):
    monkeypatch.setattr(service, "SWEEP_S", 0.05)
    async with connected(site, token["SecretID"]) as call:
        await next_leaf(call)
        (file,) = (tmp_path / "data" / FOLDER).iterdir()
        assert file.stat().st_mode & 0o777 == 0o600
        assert await CredentialStore(None, tmp_path / "data").get("dc1/n1/web-sidecar-proxy")
        await site.told("PUT", "/v1/agent/service/deregister/web")
        assert (await ending(call))[0] == "NOT_FOUND"
    await until(lambda: not file.exists(), "the file is deleted")


async def test_credential_for_deregistered_proxy_is_refused_as_not_found(site):
    """The node has forgotten the proxy's token by then."""
    credentials = Credentials(site.client.registry._writer, os.urandom, str, lambda _: (), lambda *_: None)
    with pytest.raises(NotFound):
        await credentials.mint("dc1/n1/gone", "")


async def test_proxy_follows_the_servers_and_its_credential_keeps_them(site, token, tmp_path):
    registry = site.client.registry
    async with connected(site, token["SecretID"]) as call:
        await next_leaf(call)
        (file,) = (tmp_path / "data" / FOLDER).iterdir()
        await registry._writer.propose(lambda stamp: add_server(stamp, "127.0.0.1", 1))
        both = {registry.grpc, "127.0.0.1:1"}
        await until(lambda: set(load(file).registry_addresses) == both, "the credential names the new server")


async def test_nack_appears_in_proxy_status(site, token):
    async def refused():
        return (await site.told("GET", "/v1/mesh/proxies?state=refused"))["Proxies"]

    async with connected(site, token["SecretID"]) as call:
        nack = {"response_nonce": (await call.read()).nonce, "error_detail": {"message": "weak key"}}
        await call.write(DiscoveryRequest(type_url=SECRET, resource_names=["leaf"], **nack))
        (row,) = await until(refused, "a refusal")
    assert (row["DataPlane"], row["DataPlaneVersion"]) == ("envoy", "1.40.0")
    assert row["Refused"] == "secret leaf: weak key"


@pytest.mark.invariant("isolation")
async def test_client_that_nacks_regex_still_receives_new_deny_intention(site, token):
    async def intend(*sources):
        entry = {"Kind": "service-intentions", "Name": "web", "Sources": sources}
        await site.told("PUT", "/v1/config", entry)

    async def accepted_routes(call):
        """As an Envoy that takes no pattern."""
        while True:
            response = await call.read()
            answer = {"type_url": response.type_url, "response_nonce": response.nonce}
            if response.type_url == SECRET:
                await call.write(DiscoveryRequest(resource_names=["leaf"], **answer))
                continue
            routes = response.resources[0].value
            answer |= {"error_detail": {"message": "too long"}} if b"/odd.*" in routes else {}
            await call.write(DiscoveryRequest(resource_names=[PUBLIC_LISTENER], **answer))
            if "error_detail" not in answer:
                return routes

    async def reasons():
        rows = (await site.told("GET", "/v1/mesh/proxies?state=refused"))["Proxies"]
        return [it["Refused"] for it in rows if it["Refused"].endswith("L7 intentions deny all calls")]

    await site.told("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    odd = {"Name": "odd", "Permissions": [{"Action": "allow", "HTTP": {"PathRegex": "/odd.*"}}]}
    rest = {"Name": "*", "Action": "deny"}
    await intend(odd, {"Name": "orders", "Action": "allow"}, rest)
    async with connected(site, token["SecretID"]) as call:
        await call.write(DiscoveryRequest(type_url=ROUTE, resource_names=[PUBLIC_LISTENER]))
        assert b"svc/orders" in await accepted_routes(call)
        await intend(odd, rest)
        assert b"svc/orders" not in await accepted_routes(call)
        assert (await until(reasons, "a refusal"))[0].startswith("route public_listener: too long; ")


async def test_unsupported_feature_list_requires_intention_read(site, token):
    async def gaps(secret=MANAGEMENT):
        return (await site.told("GET", "/v1/mesh/proxies?service=web", None, secret))["Proxies"][0]["Gaps"]

    rules = 'node "n1" { policy = "read" }\nservice "web" { policy = "read"\nintentions = "deny" }'
    async with connected(site, token["SecretID"], user_agent_name="gRPC Go") as call:
        await call.write(DiscoveryRequest(type_url=LISTENER, resource_names=["billing"]))
        assert "billing" in (await until(gaps, "a gap"))[0]
        assert await gaps(await site.secret(rules)) == []


@pytest.mark.invariant("trust-domain")
def test_each_root_is_trusted_only_for_its_trust_domain():
    roots = {name: Domain(name).root_der for name in ("east", "west")}
    bundles = [TrustBundle(trust_domain=name, roots_der=[der]) for name, der in roots.items()]
    made = {
        name: Secret.FromString(secret).validation_context
        for name, secret in build_secrets(b"", b"", bundles, "east", "1").items()
    }
    pems = {name: chain_to_pem([der]) for name, der in roots.items()}
    config = SPIFFECertValidatorConfig.FromString(made["roots"].custom_validator_config.typed_config.value)
    assert {it.name: it.trust_bundle.inline_bytes for it in config.trust_domains} == pems
    assert not made["roots"].HasField("trusted_ca")
    assert made["roots/west"].trusted_ca.inline_bytes == pems["west"]
    assert made["own-roots"].trusted_ca.inline_bytes == pems["east"]
