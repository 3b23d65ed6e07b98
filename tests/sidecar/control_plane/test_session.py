"""To the registry with a credential, and to its pinned root only."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from unittest.mock import Mock

import grpc
import pytest

from ca.bundle import der_to_pem
from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.faults.delayed_port import late_port
from tests.support.identity.pki import csr
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.mesh_client.errors import CredentialRejected, RegistryUnreachable
from weft.mesh_client.session import Session
from weft.pb.mesh.v1 import mesh_pb2, observe_pb2


async def sign(session: Session) -> mesh_pb2.SignCertificateResponse:
    try:
        return await session.sign(csr())
    finally:
        await session.close()


async def test_valid_credential_gets_certificate(registry: FakeRegistry) -> None:
    answer = await sign(Session(registry.credential))
    assert answer.spiffe_id == registry.identity.uri


@pytest.mark.invariant("credentials")
async def test_wrong_secret_is_rejected_and_not_echoed(registry: FakeRegistry) -> None:
    credential = replace(registry.credential, secret="x" * 43)
    with pytest.raises(CredentialRejected, match="register the service again") as refused:
        await sign(Session(credential))
    assert "x" * 43 not in str(refused.value)


@pytest.mark.invariant("server-identity")
async def test_registry_must_chain_to_pinned_root(registry: FakeRegistry) -> None:
    """Not even the mesh's own root will do."""
    pem = der_to_pem(registry.domain.root_der)
    with pytest.raises(RegistryUnreachable):
        await sign(Session(replace(registry.credential, registry_ca_pem=pem)))
    assert not registry.heard.csrs


async def test_unreachable_registry_gives_one_line_error() -> None:
    registry = FakeRegistry()
    registry.port = free_port()
    with pytest.raises(
        RegistryUnreachable, match=f"registry 127.0.0.1:{registry.port}: UNAVAILABLE"
    ) as error:
        await sign(Session(registry.credential))
    assert "\n" not in str(error.value)


async def test_session_fails_over_to_next_registry_address(registry: FakeRegistry) -> None:
    session = Session(registry.credential, (f"127.0.0.1:{free_port()}", f"127.0.0.1:{registry.port}"))
    with pytest.raises(RegistryUnreachable):
        await session.sign(csr())
    await session.next_address()
    assert (await sign(session)).spiffe_id


async def test_address_switch_fails_pending_sign_call_as_unreachable(
    registry: FakeRegistry,
) -> None:
    """Not cancelled: who renews certificates would end for ever, and nobody would hear of it."""
    registry.silent = True
    session = Session(registry.credential, (f"127.0.0.1:{registry.port}", f"127.0.0.1:{free_port()}"))
    signing = asyncio.ensure_future(session.sign(csr()))
    await until(lambda: registry.heard.asked, "the registry is asked")
    await session.next_address()
    with pytest.raises(RegistryUnreachable, match=f"registry 127.0.0.1:{registry.port}: this client closed"):
        await signing
    await session.close()


async def test_session_close_fails_subscription_as_unreachable(registry: FakeRegistry) -> None:
    async def take(_: mesh_pb2.Delta) -> mesh_pb2.Ack:
        return mesh_pb2.Ack()

    session = Session(registry.credential)
    subscribed = asyncio.ensure_future(session.subscribe(mesh_pb2.Hello(), take))
    await until(lambda: registry.heard.acks, "the subscription is there")
    await session.close()
    with pytest.raises(RegistryUnreachable, match="this client closed"):
        await subscribed


async def test_registry_shutdown_leaks_no_task(registry: FakeRegistry) -> None:
    """grpc.aio would wait for what there is to send, until asyncio finds that and calls it an error."""

    async def take(_: mesh_pb2.Delta) -> mesh_pb2.Ack:
        return mesh_pb2.Ack()

    async def silence() -> AsyncIterator[observe_pb2.Observation]:
        await asyncio.Event().wait()
        yield observe_pb2.Observation()

    before = asyncio.all_tasks()
    session = Session(registry.credential)
    subscribed = asyncio.ensure_future(session.subscribe(mesh_pb2.Hello(), take))
    observed = asyncio.ensure_future(session.observe(silence(), lambda _: None))
    await until(lambda: registry.heard.acks, "the subscription is there")
    await registry.stop()
    for ended in (subscribed, observed):
        with pytest.raises(RegistryUnreachable):
            await ended
    await session.close()
    await until(lambda: asyncio.all_tasks() <= before, "all tasks have ended")


async def test_cancelled_sign_call_raises_cancelled_error(registry: FakeRegistry) -> None:
    registry.silent = True
    session = Session(registry.credential)
    signing = asyncio.ensure_future(session.sign(csr()))
    await until(lambda: registry.heard.asked, "the registry is asked")
    signing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await signing
    await session.close()


async def test_cancellation_is_preserved_when_grpc_call_fails(registry: FakeRegistry) -> None:
    """grpc.aio forgets a cancellation that comes while it begins a call; the call's own failure follows."""
    session = Session(registry.credential)
    empty = grpc.aio.Metadata()
    failure = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, empty, empty, "away", "away")

    async def call() -> None:
        async with session._handle_errors(Mock(), Mock()):
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                raise failure from None

    called = asyncio.ensure_future(call())
    await asyncio.sleep(0)
    called.cancel()
    with pytest.raises(asyncio.CancelledError):
        await called


async def test_handshake_tolerates_high_latency(registry: FakeRegistry) -> None:
    async with late_port(f"127.0.0.1:{registry.port}", 0.25) as address:
        assert (await sign(Session(registry.credential, (address,)))).spiffe_id


async def test_handshake_timeout_grows_until_a_busy_server_answers(
    registry: FakeRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.mesh_client.session.HANDSHAKE_S_MIN", 0.1)
    async with late_port(f"127.0.0.1:{registry.port}", 0.3) as address:
        session = Session(registry.credential, (address,))
        for _ in range(8):
            with suppress(RegistryUnreachable):
                await session.sign(csr())
        await session.close()
    assert registry.heard.csrs
