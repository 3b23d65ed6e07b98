"""A read that is repeated on one connection sees the current state and rights."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from registry.api.http import blocking
from registry.errors import NotReady
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.waiting import until


def get(path, token=MANAGEMENT, more="", method="GET", host="localhost"):
    return f"{method} {path} HTTP/1.1\r\nHost: {host}\r\nX-Consul-Token: {token}\r\n{more}\r\n".encode()


class Wire:
    def __init__(self, reader, writer):
        self.reader, self.send = reader, writer.write

    async def ask(self, request=b""):
        self.send(request)
        async with asyncio.timeout(30):
            line, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(it.split(": ", 1) for it in lines)
            assert headers.pop("Date").endswith(" GMT")
            return line[9:], headers, await self.reader.readexactly(int(headers["Content-Length"]))


@asynccontextmanager
async def connected(registry):
    reader, writer = await asyncio.open_connection(*registry.client.registry.http.split(":"))
    try:
        yield Wire(reader, writer)
    finally:
        writer.close()


@pytest.fixture
async def registry():
    async with guarded_registry() as found:
        await found.told("PUT", "/v1/kv/a", 1)
        await found.told("PUT", "/v1/kv/b", "x" * 5000)
        yield found


@pytest.fixture
async def wire(registry):
    async with connected(registry) as found:
        yield found


@pytest.fixture
def hold_gates(monkeypatch):
    """Once called, each consistency gate waits for a future in the returned list."""
    gates = []

    async def gate(_log, consistency, *_):
        gates.append(asyncio.get_running_loop().create_future())
        await gates[-1]
        return consistency

    return lambda: monkeypatch.setattr(blocking, "await_consistency", gate) or gates


async def test_repeated_read_gets_same_response(registry, wire):
    token = await registry.secret('key_prefix "" { policy = "read" }\nkey "a" { policy = "deny" }')
    for path in ("kv/b", "kv/b?raw&stale", "kv/?keys&consistent", "kv/none", "catalog/services?pretty"):
        for more in ("", "Accept-Encoding: gzip\r\n"):
            first, *others = [await wire.ask(get(f"/v1/{path}", token, more)) for _ in range(50)]
            assert others == [first] * 49


@pytest.mark.invariant("caches")
async def test_repeated_read_sees_new_data_and_token_deletion(registry, wire):
    token = await registry.token('key "a" { policy = "read" }')
    request = get("/v1/kv/a?raw", token["SecretID"])
    assert (await wire.ask(request))[2] == b"1"
    await registry.told("PUT", "/v1/kv/a", 2)
    assert (await wire.ask(request))[2] == b"2"
    await registry.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    assert (await wire.ask(request))[0] == "403 Forbidden"


@pytest.mark.invariant("caches")
async def test_request_cache_distinguishes_token_host_and_method(registry, wire):
    assert (await wire.ask(get("/v1/kv/a")))[0] == "200 OK"
    assert (await wire.ask(get("/v1/kv/a", host="other.example")))[0] == "403 Forbidden"
    for default, status in (("", "403 Forbidden"), (MANAGEMENT, "200 OK"), ("", "403 Forbidden")):
        await registry.told("PUT", "/v1/agent/token/default", {"Token": default})
        assert (await wire.ask(get("/v1/kv/a", "")))[0] == status
    assert (await wire.ask(get("/v1/kv/a", method="DELETE")))[2] == b"true"


async def test_read_does_not_reuse_raft_read_index_requested_before_it_arrived(registry, wire, hold_gates):
    request = get("/v1/kv/a?raw")
    async with connected(registry) as late:
        await wire.ask(request), await late.ask(request)
        gates = hold_gates()
        wire.send(request)
        await until(lambda: len(gates) == 1, "the first read waits")
        late.send(request)
        await until(lambda: len(gates) == 2, "the second read has a gate of its own")
        gates[0].set_result(None)
        gates[1].set_exception(NotReady("cut off"))
        assert (await wire.ask())[2] == b"1"
        assert (await late.ask())[::2] == ("500 Internal Server Error", b"No cluster leader")


async def test_concurrent_reads_are_each_filtered_by_their_own_token(registry, wire):
    narrow = get("/v1/kv/?keys", await registry.secret('key "a" { policy = "read" }'))
    async with connected(registry) as other:
        await wire.ask(get("/v1/kv/?keys")), await other.ask(narrow)
        wire.send(get("/v1/kv/?keys")), other.send(narrow)
        assert [(await it.ask())[2] for it in (wire, other)] == [b'["a","b"]', b'["a"]']


async def test_pipelined_request_waits_for_preceding_cached_read(registry, wire, hold_gates):
    await wire.ask(get("/v1/kv/a?raw"))
    gates = hold_gates()
    wire.send(get("/v1/kv/a?raw"))
    await until(lambda: gates, "the read waits")
    wire.send(get("/v1/catalog/datacenters"))
    await registry.told("GET", "/v1/status/leader")
    gates[0].set_result(None)
    assert [(await wire.ask())[2] for _ in range(2)] == [b"1", b'["dc1"]']


async def test_put_body_resembling_cached_request_is_not_parsed_as_request(registry, wire):
    request = get("/v1/kv/a?raw")
    await wire.ask(request)
    wire.send(get("/v1/kv/a", more=f"Content-Length: {len(request)}\r\n", method="PUT"))
    await registry.told("GET", "/v1/status/leader")
    assert (await wire.ask(request))[2] == b"true"
    assert (await wire.ask(request))[2] == request
