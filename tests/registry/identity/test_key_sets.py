"""Keys of auth methods from a real HTTPS server: what is believed, for how long, and what is refused."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from registry.acl.key_set import InvalidKeyResponse, RemoteKeys, parse_jwks_uri, read_key_set
from registry.identity.errors import KeysUnreachable
from registry.identity.key_sets import FRESH_S, RETRY_DELAY_S, STALE_S, KeySets
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import Client, running_registry
from tests.support.faults.multi_address_hosts import CLOSED, resolve
from tests.support.identity.key_server import OUTSIDE_NAME, KeyServer, answer, chunked
from tests.support.identity.tokens import encode_jwt, jwk, jwks, key
from tests.support.other_programs.forward_proxy import ForwardProxy
from weft.kernel.outgoing.outside import BODY_BYTES_MAX


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[KeyServer]:
    found = await KeyServer(tmp_path).start()
    found.says = answer(jwks("p256").encode())
    yield found
    await found.stop()


def pem_of(server: KeyServer) -> str:
    """The server's certificate, without its key."""
    return Path(server.trust).read_text().partition("-----BEGIN PRIVATE KEY-----")[0]


def source(server: KeyServer, **changes: Any) -> RemoteKeys:
    given: dict[str, Any] = {"url": server.uri, "ca_pem": pem_of(server), "discovered": False}
    return RemoteKeys(**given | changes)


class Times:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


async def test_jwks_is_fetched_once_while_fresh(server: KeyServer) -> None:
    times = Times()
    sets = KeySets(times)
    found = await asyncio.gather(*(sets.keys(source(server)) for _ in range(5)))
    assert [len(it) for it in found] == [1] * 5
    assert len(server.asked) == 1
    times.now += FRESH_S
    await sets.keys(source(server))
    assert len(server.asked) == 2


async def test_jwks_is_fetched_through_proxy(server: KeyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    proxy = await ForwardProxy().start()
    monkeypatch.setenv("https_proxy", proxy.address)
    monkeypatch.setenv("no_proxy", "localhost")
    resolve(monkeypatch, CLOSED, name=OUTSIDE_NAME)
    try:
        assert await KeySets(Times()).keys(source(server, url=f"https://{OUTSIDE_NAME}:{server.port}/keys"))
    finally:
        await proxy.stop()


async def test_unknown_signing_key_triggers_rate_limited_jwks_refetch(server: KeyServer) -> None:
    times = Times()
    sets = KeySets(times)
    first = await sets.keys(source(server))
    server.says = answer(jwks("p256", "rsa").encode())
    assert await sets.refresh(source(server), first) == first, "too soon"
    times.now += RETRY_DELAY_S
    assert len(await sets.refresh(source(server), first)) == 2
    assert len(server.asked) == 2
    assert len(await sets.refresh(source(server), first)) == 2, "somebody has fetched it meanwhile"
    assert len(server.asked) == 2


async def test_emptied_jwks_withdraws_the_cached_keys(server: KeyServer) -> None:
    times = Times()
    sets = KeySets(times)
    assert await sets.keys(source(server))
    server.says = answer(b'{"keys": []}')
    times.now += FRESH_S
    with pytest.raises(KeysUnreachable):
        await sets.keys(source(server))


async def test_cached_jwks_survives_provider_outage_for_an_hour(server: KeyServer) -> None:
    times = Times()
    sets = KeySets(times)
    first = await sets.keys(source(server))
    server.says = answer(b"", "500 Internal Server Error")
    times.now += STALE_S - 1
    assert await sets.keys(source(server)) == first
    times.now += RETRY_DELAY_S
    with pytest.raises(KeysUnreachable):
        await sets.keys(source(server))
    with pytest.raises(KeysUnreachable):  # not asked again at once
        await sets.keys(source(server))
    assert len(server.asked) == 3


@pytest.mark.invariant("probes")
@pytest.mark.parametrize(
    "says",
    [
        answer(b"no json"),
        answer(b"[]"),
        answer(b'{"keys": []}'),
        answer(json.dumps({"keys": [jwk("p256", use="enc")]}).encode()),
        answer(json.dumps({"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}).encode()),
        answer(json.dumps({"keys": [jwk("p256")] * 100}).encode()),
        answer(jwks("p256").encode(), "404 Not Found"),
        answer(b"", "302 Found", "Location: https://localhost/"),
        answer(b" " * (BODY_BYTES_MAX + 1)),
        chunked(b" " * (BODY_BYTES_MAX + 1)),
        b"nonsense\r\n\r\n",
    ],
)
async def test_invalid_or_oversized_jwks_is_rejected(server: KeyServer, says: bytes) -> None:
    server.says = says
    with pytest.raises(KeysUnreachable):
        await KeySets(Times()).keys(source(server))


@pytest.mark.invariant("probes")
async def test_jwks_is_not_fetched_from_metadata_address(server: KeyServer, metadata_address: str) -> None:
    with capture_logs() as logs, pytest.raises(KeysUnreachable):
        await KeySets(Times()).keys(source(server, url=f"https://{metadata_address}/keys"))
    assert "metadata address" in logs[0]["error"], "it was not even tried"


async def test_jwks_fetch_verifies_server_certificate(server: KeyServer) -> None:
    for wrong in (
        source(server, ca_pem=""),  # not among the roots of the machine
        source(server, url=server.uri.replace("localhost", "127.0.0.1")),  # another name than it proves
    ):
        with pytest.raises(KeysUnreachable):
            await KeySets(Times()).keys(wrong)
    assert server.asked == []


@pytest.mark.invariant("probes")
async def test_jwks_fetch_times_out(server: KeyServer) -> None:
    server.says = None
    with pytest.raises(KeysUnreachable):
        await KeySets(Times()).keys(source(server))


def test_weak_and_non_signing_keys_are_skipped() -> None:
    rows = [jwk("rsa"), jwk("ed25519"), jwk("p256", use="enc"), {"kty": "RSA", "n": "AQAB", "e": "AQAB"}, 5]
    assert len(read_key_set(json.dumps({"keys": rows}).encode())) == 2


@pytest.mark.parametrize(
    "document",
    [
        {"issuer": "https://other", "jwks_uri": "https://idp/keys"},
        {"issuer": "https://idp", "jwks_uri": "http://idp/keys"},
        {"issuer": "https://idp", "jwks_uri": "http://localhost/keys"},
        {"issuer": "https://idp", "jwks_uri": 5},
        {"issuer": "https://idp"},
    ],
)
def test_invalid_oidc_discovery_document_is_rejected(document: dict[str, Any]) -> None:
    with pytest.raises(InvalidKeyResponse):
        parse_jwks_uri(json.dumps(document).encode(), "https://idp")
    good = json.dumps({"issuer": "https://idp", "jwks_uri": "https://idp/keys"}).encode()
    assert parse_jwks_uri(good, "https://idp") == "https://idp/keys"


@pytest.fixture
async def guarded() -> AsyncIterator[Client]:
    async with running_registry(acl=AclSettings()) as found:
        yield found


def signed(by: str = "p256", **claims: Any) -> str:
    content = {"sub": "web", "iat": time.time(), "exp": time.time() + 600, **claims}
    return encode_jwt(content, key(by), algorithm="ES256", headers={"kid": by})


async def log_in(client: Client, bearer: str) -> tuple[int, bytes]:
    body = {"AuthMethod": "idp", "BearerToken": bearer}
    status, _, text = await client.call("POST", "/v1/acl/login", body)
    return status, text


async def with_method(client: Client, config: dict[str, Any]) -> None:
    management = await bootstrap(client)
    config = {"JWTSupportedAlgs": ["ES256"], "ClaimMappings": {"sub": "name"}} | config
    config["BoundAudiences"] = ["*"]
    await make(client, management, "/v1/acl/auth-method", {"Name": "idp", "Type": "jwt", "Config": config})
    rule = {"AuthMethod": "idp", "BindType": "service", "BindName": "${value.name}"}
    await make(client, management, "/v1/acl/binding-rule", rule)


async def test_login_works_with_jwks_url(server: KeyServer, guarded: Client) -> None:
    await with_method(guarded, {"JWKSURL": server.uri, "JWKSCACert": pem_of(server)})
    status, text = await log_in(guarded, signed())
    assert (status, json.loads(text)["ServiceIdentities"]) == (200, [{"ServiceName": "web"}])
    assert (await log_in(guarded, signed("other")))[0] == 403
    assert (await log_in(guarded, signed(exp=1)))[0] == 403
    assert len(server.asked) == 2, "one for the write of the method, and one for all logins"


async def test_login_works_with_oidc_discovery(server: KeyServer, guarded: Client) -> None:
    """The description and the keys come from one server here, which says both in one answer."""
    url = f"https://localhost:{server.port}"
    document = json.loads(jwks("p256")) | {"issuer": url, "jwks_uri": f"{url}/keys"}
    server.says = answer(json.dumps(document).encode())
    await with_method(guarded, {"OIDCDiscoveryURL": url, "OIDCDiscoveryCACert": pem_of(server)})
    assert (await log_in(guarded, signed(iss=url)))[0] == 200
    paths = [head.split()[1] for head in server.asked]
    assert paths == [b"/.well-known/openid-configuration", b"/keys"] * 2, "for the write, and for the login"
    status, text = await log_in(guarded, signed(iss="https://other"))
    assert (status, b"another issuer" in text) == (403, True)


async def test_login_during_provider_outage_fails_without_leaking_url(
    server: KeyServer, guarded: Client
) -> None:
    await with_method(guarded, {"JWKSURL": server.uri, "JWKSCACert": pem_of(server)})
    await server.stop()
    status, text = await log_in(guarded, signed())
    assert (status, b"failed to fetch" in text) == (500, True)
    assert b"localhost" not in text, "who logs in need not know where the keys are"
