"""Keys that a sidecar fetches: what requests see of it, with a real HTTPS server and the real listener."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from sidecar.config.admission import JwtProvider, RemoteKeys
from sidecar.h2.errors import ErrorCode
from sidecar.jwks import cache
from sidecar.policy import jwks_refresh
from sidecar.telemetry.counters import KEY_FETCHES
from sidecar.telemetry.stats import Direction
from tests.support.data_plane.proxy_engines import EngineMesh
from tests.support.data_plane.scripted import Calls, Peer, get, serves, status_of
from tests.support.data_plane.service import Service, rule
from tests.support.identity.key_server import KeyServer, answer
from tests.support.identity.tokens import asks, jwks, provider, token
from tests.support.waiting import until
from weft.kernel.troubles import TROUBLES, Trouble

REFETCH_S = jwks_refresh.MISSED_PAUSE_S + 2
UNAUTHENTICATED = "401"
FAILING = Trouble("jwks", "failing", "okta")


@pytest.fixture
async def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KeyServer]:
    running = await KeyServer(tmp_path).start()
    monkeypatch.setenv("SSL_CERT_FILE", running.trust)
    yield running
    await running.stop()


@pytest.fixture
async def service() -> AsyncIterator[Service]:
    mesh = EngineMesh()
    running = await Service(mesh, Peer(mesh, serves(), plain=True)).start()
    yield running
    running.close()
    await mesh.close()


def asked_for(service: Service, server: KeyServer, **settings: float) -> None:
    remote = RemoteKeys(server.uri, **{"timeout_s": 5.0, "cache_s": 300.0, **settings})  # type: ignore[arg-type]
    provider = JwtProvider("okta", issuer="idp", remote=remote)
    service.configure(rule(jwt=asks("okta")), providers={"okta": provider})


def counted(service: Service, result: str) -> int:
    return service.engine.telemetry.count(KEY_FETCHES, "okta", result).value


def keys(service: Service) -> list[str]:
    (status,) = service.engine.status()["key_sets"].values()  # type: ignore[attr-defined]
    return list(status["keys"])


async def status(calls: Calls, by: str = "p256") -> str:
    return await calls.status(get(authorization=f"Bearer {token(by=by)}"))


async def test_requests_are_rejected_until_keys_are_fetched(service: Service, server: KeyServer) -> None:
    asked_for(service, server, timeout_s=0.5, cache_s=0.05)
    calls = await service.caller()
    assert await status(calls) == UNAUTHENTICATED
    head = (await calls.make(get(authorization=f"Bearer {token()}"))).blocks[0]
    assert head["x-weft-reason"] == "unauthenticated"
    await until(lambda: counted(service, "failed"), "the provider does not answer")
    assert await status(calls) == UNAUTHENTICATED
    assert FAILING in TROUBLES.current()
    server.says = answer(jwks("p256").encode())
    await until(lambda: keys(service) and FAILING not in TROUBLES.current(), "it answers")
    assert await status(calls) == "0"
    assert await status(calls, "other") == UNAUTHENTICATED
    assert await calls.status(get()) == UNAUTHENTICATED


async def test_cached_keys_are_used_during_outage_until_max_stale(
    service: Service, server: KeyServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.says = answer(jwks("p256").encode())
    asked_for(service, server, cache_s=0.05)
    calls = await service.caller()
    await until(lambda: keys(service), "the keys")
    for said in (None, answer(b"oops"), answer(b"{}"), answer(b"", "500 Oops")):
        server.says, before = said, counted(service, "failed")
        if said is None:
            await server.stop()
        elif before == 0 or not server._server.is_serving():
            await server.start(server.port)
        await until(lambda: counted(service, "failed") > before, "a fetch fails")  # noqa: B023
        assert await status(calls) == "0"
    monkeypatch.setattr(jwks_refresh, "STALE_S_MAX", 0.0)
    await until(lambda: not keys(service), "the bound")
    assert await status(calls) == UNAUTHENTICATED


async def with_first_keys(service: Service, server: KeyServer) -> Calls:
    server.says = answer(jwks("p256").encode())
    asked_for(service, server)
    await until(lambda: keys(service), "the keys")
    return await service.caller()


async def test_emptied_key_set_withdraws_the_cached_keys(service: Service, server: KeyServer) -> None:
    server.says = answer(jwks("p256").encode())
    asked_for(service, server, cache_s=0.05)
    calls = await service.caller()
    await until(lambda: keys(service), "the keys")
    assert await status(calls) == "0"
    server.says = answer(b'{"keys": []}')
    await until(lambda: not keys(service), "the next fetch")
    assert await status(calls) == UNAUTHENTICATED


def begin(calls: Calls, by: str) -> int:
    return calls.begin(get(authorization=f"Bearer {token(by=by)}"))


def counted_calls(service: Service) -> tuple[int, int]:
    """All, and the open ones."""
    series = service.engine.telemetry.series(Direction.INBOUND, "web", "orders", "")
    return series.requests, series.active


async def test_first_request_waits_for_first_fetch(service: Service, server: KeyServer) -> None:
    calls = await service.caller()
    server.says = answer(jwks("p256").encode())
    asked_for(service, server)
    assert await status(calls) == "0"
    assert len(server.asked) == 1


async def test_first_calls_with_new_key_share_one_fetch_and_pass(service: Service, server: KeyServer) -> None:
    calls = await with_first_keys(service, server)
    server.says = answer(jwks("p256", "rsa").encode())
    begun = [begin(calls, by) for by in ("rsa", "other", "rsa", "p256")]
    assert [status_of(await calls.wire.over(it)) for it in begun] == ["0", UNAUTHENTICATED, "0", "0"]
    assert len(server.asked) == 2
    assert [it.data for it in service.app.wires[0].streams.values() if it.blocks] == [b"body"] * 3
    assert not any("authorization" in it for it in service.app.heads)
    assert counted_calls(service) == (4, 0)


async def test_unknown_keys_trigger_one_fetch_for_each_pause(service: Service, server: KeyServer) -> None:
    calls = await with_first_keys(service, server)
    floods = [get(authorization=f"Bearer {token(by='other', headers={'kid': f'x{n}'})}") for n in range(50)]
    began = service.mesh.clock.monotonic()
    assert {await calls.status(fields) for fields in floods} == {UNAUTHENTICATED}
    assert (
        2 <= len(server.asked) <= 2 + (service.mesh.clock.monotonic() - began) / jwks_refresh.MISSED_PAUSE_S
    )


async def test_key_named_during_pause_is_fetched_after_it(service: Service, server: KeyServer) -> None:
    """The token's failure is cached, and must still trigger the fetch."""
    calls = await with_first_keys(service, server)
    for fetches in (2, 3):
        assert await status(calls, "rsa") == UNAUTHENTICATED
        await until(lambda it=fetches: counted(service, "fetched") >= it, "it is asked", REFETCH_S)


async def test_waiting_requests_are_bounded_and_refused_if_fetch_fails(
    service: Service, server: KeyServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cache, "WAITING_MAX", 2)
    calls = await with_first_keys(service, server)
    server.says = None
    leaving, staying = begin(calls, "rsa"), begin(calls, "rsa")
    assert [await status(calls, by) for by in ("rsa", "p256")] == [UNAUTHENTICATED, "0"]
    calls.wire.reset(leaving, ErrorCode.CANCEL)
    await calls.wire.pinged()
    await until(lambda: len(server.asked) == 2, "it is asked")
    assert not calls.wire.heard(staying).blocks
    server.hang_up()
    assert status_of(await calls.wire.over(staying)) == UNAUTHENTICATED
    assert counted_calls(service) == (4, 0) and service.engine.outbox.buffered == 0


async def test_waiting_request_ends_when_its_provider_is_removed(service: Service, server: KeyServer) -> None:
    calls = await with_first_keys(service, server)
    server.says = None
    waiting = begin(calls, "rsa")
    await until(lambda: len(server.asked) == 2, "it is asked")
    service.configure(rule())
    assert status_of(await calls.wire.over(waiting)) == UNAUTHENTICATED
    assert counted_calls(service) == (1, 0)


async def test_token_of_another_provider_triggers_no_fetch(service: Service, server: KeyServer) -> None:
    calls = await with_first_keys(service, server)
    providers = {**service.engine.snapshot.inbound.admission.providers, "b": provider("b", jwks=jwks("rsa"))}
    service.configure(rule(jwt=asks("okta", "b")), providers=providers)
    assert await status(calls, "rsa") == "0"
    server.says = answer(jwks("ed25519").encode())
    assert await status(calls, "ed25519") == "0", "no pause has begun"
    assert len(server.asked) == 2


async def test_forged_token_with_known_key_id_triggers_no_refetch(
    service: Service, server: KeyServer
) -> None:
    server.says = answer(jwks("p256").encode())
    asked_for(service, server)
    calls = await service.caller()
    await until(lambda: keys(service), "the keys")
    forged = get(authorization=f"Bearer {token(by='other', headers={'kid': 'p256'})}")
    assert {await calls.status(forged) for _ in range(3)} == {UNAUTHENTICATED}
    await asyncio.sleep(REFETCH_S)
    assert len(server.asked) == 1


async def test_key_removed_from_jwks_is_no_longer_trusted(service: Service, server: KeyServer) -> None:
    server.says = answer(jwks("p256", "rsa").encode())
    asked_for(service, server, cache_s=0.05)
    calls = await service.caller()
    await until(lambda: keys(service), "the keys")
    assert await status(calls, "rsa") == "0"
    server.says = answer(jwks("p256").encode())
    await until(lambda: keys(service) == ["p256"], "one is withdrawn")
    assert await status(calls, "rsa") == UNAUTHENTICATED
    assert await status(calls) == "0"


async def test_keys_survive_rule_changes_and_are_dropped_when_unused(
    service: Service, server: KeyServer
) -> None:
    server.says = answer(jwks("p256").encode())
    asked_for(service, server)
    calls = await service.caller()
    await until(lambda: keys(service), "the keys")
    asked_for(service, server, cache_s=600.0)
    assert await status(calls) == "0"
    assert len(server.asked) == 1
    service.configure(rule(source="*"))
    assert service.engine.status()["key_sets"] == {}


def test_a_sidecar_without_providers_does_not_load_pyjwt() -> None:
    code = "import sys, sidecar.proxy.engine, sidecar.app; sys.exit('jwt' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


async def test_removed_provider_is_no_longer_a_trouble(service: Service, server: KeyServer) -> None:
    server.says = answer(b"not a key set")
    asked_for(service, server)
    await until(lambda: FAILING in TROUBLES.current(), "the fetch fails")
    service.configure(rule())
    await until(lambda: FAILING not in TROUBLES.current(), "the trouble ends")
