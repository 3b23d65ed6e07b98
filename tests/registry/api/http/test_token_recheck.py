"""Whatever waits, or takes long, answers by the token as it is at the end."""

import asyncio
import gzip
import io
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import pytest

from registry.acl.caller import UNRESTRICTED, Caller
from registry.api.http.respond import Reply
from registry.api.server import FILE_BLOCK_BYTES, _stream_while_authorized
from registry.identity.errors import TokenUnknown
from registry.identity.service_leaves import CachedLeaf, ServiceLeaves
from registry.limits.guard import Limits
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, guarded_registry

RULES = """
key_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
event_prefix "" { policy = "read" }
session_prefix "" { policy = "read" }
service "web" { policy = "write" }
"""
LEAF = "/v1/agent/connect/ca/leaf/web"


@pytest.fixture
async def it() -> AsyncIterator[Guarded]:
    async with guarded_registry() as found:
        await found.told("PUT", "/v1/kv/a", "1")
        for name in ("web", "other"):
            await found.call("PUT", "/v1/agent/service/register", {"Name": name})
        await found.told("GET", "/v1/agent/connect/ca/leaf/other")
        yield found


async def _write_key(it: Guarded) -> None:
    await it.told("PUT", "/v1/kv/a", "2")


async def _fire(it: Guarded) -> None:
    await it.told("PUT", "/v1/event/fire/news")


async def _begin_session(it: Guarded) -> None:
    await it.told("PUT", "/v1/session/create")


async def _change_web(it: Guarded) -> None:
    assert (await it.call("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 9}))[0] == 200


async def _revoke_another_leaf(it: Guarded) -> None:
    assert (await it.call("PUT", "/v1/agent/service/deregister/other"))[0] == 200


PARKED = [
    (LEAF, _revoke_another_leaf),
    ("/v1/kv/a", _write_key),
    ("/v1/kv/?recurse", _write_key),
    ("/v1/event/list", _fire),
    ("/v1/session/list", _begin_session),
    ("/v1/health/service/web", _change_web),
    ("/v1/agent/service/web", _change_web),
]


async def _delete(it: Guarded, token: dict[str, Any]) -> None:
    await it.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")


async def _expire(it: Guarded, _token: dict[str, Any]) -> None:
    """The leader takes expired tokens away later."""
    authenticator = it.client.registry.authenticator
    assert authenticator is not None
    authenticator._now_ms = lambda: int((time.time() + 7200) * 1000)


@pytest.mark.invariant("rights")
@pytest.mark.parametrize("end", [_delete, _expire])
@pytest.mark.parametrize(("path", "wake"), PARKED)
async def test_blocking_query_fails_after_token_deletion_or_expiry(
    it: Guarded,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    wake: Callable[[Guarded], Awaitable[None]],
    end: Callable[[Guarded, dict[str, Any]], Awaitable[None]],
) -> None:
    token = await it.token(RULES, ExpirationTTL="1h")
    waiting = await _parked(it, monkeypatch, path, token)
    await end(it, token)
    await wake(it)
    status, text = await waiting
    assert (status, text) == (403, "ACL not found")


@pytest.mark.invariant("rights")
async def test_blocking_leaf_query_fails_after_policy_change(
    it: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = await it.token(RULES)
    waiting = await _parked(it, monkeypatch, LEAF, token)
    policy = token["Policies"][0]
    body = {"Name": policy["Name"], "Rules": 'service "web" { policy = "read" }'}
    await it.told("PUT", f"/v1/acl/policy/{policy['ID']}", body)
    await _revoke_another_leaf(it)
    status, text = await waiting
    assert status == 403
    assert "PRIVATE KEY" not in text


@pytest.mark.invariant("rights")
async def test_leaf_is_withheld_if_token_is_deleted_during_signing(
    it: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = await it.token(RULES)
    real = ServiceLeaves.current

    async def current(leaves: ServiceLeaves, service: str) -> CachedLeaf:
        held = await real(leaves, service)
        await _delete(it, token)
        return held

    monkeypatch.setattr(ServiceLeaves, "current", current)
    assert await it.call("GET", LEAF, None, token["SecretID"]) == (403, "ACL not found")


@pytest.mark.invariant("rights")
@pytest.mark.parametrize("path", ["/v1/kv/a", "/v1/snapshot"])
async def test_write_fails_if_token_is_deleted_during_upload(it: Guarded, path: str) -> None:
    token = await it.token('key_prefix "" { policy = "write" } acl = "write"')

    async def body() -> AsyncIterator[bytes]:
        yield b"ne"
        await _delete(it, token)
        yield b"ver"

    headers = {"X-Consul-Token": token["SecretID"]}
    async with it.client.http.put(it.client.url(path), data=body(), headers=headers) as answer:
        assert (answer.status, await answer.text()) == (403, "ACL not found")
    assert (await it.call("GET", "/v1/kv/a?raw"))[1] == '"1"'


@pytest.mark.invariant("rights")
@pytest.mark.parametrize("is_file", [True, False])
async def test_token_revocation_stops_streaming_response(is_file: bool) -> None:
    """A file that is cut short breaks off, and a stream ends in order."""
    asked: list[int] = []

    async def admit() -> Caller:
        asked.append(1)
        if len(asked) > 2:
            raise TokenUnknown("ACL not found")
        return UNRESTRICTED

    async def lines() -> AsyncIterator[bytes]:
        for _ in range(9):
            yield b"x" * FILE_BLOCK_BYTES

    file = io.BytesIO(b"x" * FILE_BLOCK_BYTES * 9)
    reply = Reply(file=file) if is_file else Reply(stream=lines())
    told = []
    with pytest.raises(ConnectionResetError) if is_file else nullcontext():
        told += [len(part) async for part in _stream_while_authorized(reply, admit)]
    assert len(asked) == 3
    assert is_file or told == [FILE_BLOCK_BYTES] * 2


async def test_snapshot_download_with_valid_token_is_complete(it: Guarded) -> None:
    async with it.client.http.get(
        it.client.url("/v1/snapshot"), headers={"X-Consul-Token": MANAGEMENT}
    ) as answer:
        assert answer.status == 200
        assert gzip.decompress(await answer.read())


async def _parked(
    it: Guarded, monkeypatch: pytest.MonkeyPatch, path: str, token: dict[str, Any]
) -> asyncio.Task[tuple[int, str]]:
    """The same question again, once it waits for what is new."""
    status, headers, _ = await it.client.call("GET", path, X_Consul_Token=token["SecretID"])
    assert status == 200
    real, waits = Limits.watch_slot, asyncio.Event()

    def watch(limits: Limits, accessor_id: str, source: str) -> AbstractContextManager[None]:
        if accessor_id == token["AccessorID"]:
            waits.set()
        return real(limits, accessor_id, source)

    monkeypatch.setattr(Limits, "watch_slot", watch)
    known = headers.get("X-Consul-ContentHash")
    after = f"hash={known}" if known else f"index={headers['X-Consul-Index']}"
    mark = "&" if "?" in path else "?"
    asked = it.call("GET", f"{path}{mark}{after}&wait=60s", None, token["SecretID"])
    waiting = asyncio.ensure_future(asked)
    await asyncio.wait((waiting, asyncio.ensure_future(waits.wait())), return_when=asyncio.FIRST_COMPLETED)
    assert not waiting.done()
    return waiting
