"""An agent's link, between a real agent and a real server. Two relays to one server stand for two servers."""

import asyncio
import json
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from msgspec import msgpack

from registry.agent.sync import links
from registry.agent.sync.exchange import ServerRequest
from registry.api import link as server_end
from registry.api import link_frames as frames
from registry.api.connection import tcp_send_progress
from registry.audit.settings import AuditSettings
from registry.errors import OutcomeUnknown
from registry.limits.settings import LimitSettings, Mode, RequestRates
from registry.processes.settings import AclSettings
from tests.registry.agent.sync.relayed_agent import api_of, site
from tests.support.control_plane.acl_registry import make
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until
from weft.kernel.aio import Tasks

LARGE = bytes(range(256)) * 2000  # two windows


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Silence is counted in ticks. No link dies of it, however slow this machine is."""
    monkeypatch.setattr(links, "TICK_S", 0.02)
    monkeypatch.setattr("registry.agent.sync.link.DEAD_TICKS", 10_000)


async def test_requests_share_one_connection_and_identical_watches_coalesce(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        for key in "ab":
            await it.agent.put(f"/v1/kv/{key}", b"old")
        a, b = await it.watch("a"), await it.watch("b")
        equal = [it.begun(it.agent.call("GET", f"{a}&wait={60 + n}s")) for n in range(30)]
        other = it.begun(it.agent.call("GET", b))
        await it.waiting(31)
        await it.parked(2)
        await it.agent.put("/v1/kv/a", b"new")
        assert {body for _, _, body in await asyncio.gather(*equal)} == {b"new"}
        assert not other.done()
        assert it.used.accepted == 1


async def test_shared_watch_stays_open_until_last_client_leaves(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        await it.agent.put("/v1/kv/a", b"old")
        path = await it.watch("a")
        first = it.begun(it.agent.call("GET", path))
        await it.parked(1)
        second = it.begun(it.agent.call("GET", path))
        await it.waiting(2)
        first.cancel()
        await it.waiting(1)
        await it.agent.put("/v1/kv/a", b"new")
        assert (await second)[2] == b"new"
        last = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        last.cancel()
        await it.parked(0)


@pytest.mark.parametrize("waits", [("5m", "50ms"), ("200ms", "5m")])
async def test_each_client_of_shared_watch_keeps_its_own_timeout(
    tmp_path: Path, waits: tuple[str, str]
) -> None:
    async with site(tmp_path) as it:
        await it.agent.put("/v1/kv/a", b"old")
        path = await it.watch("a")
        first = it.begun(it.agent.call("GET", f"{path}&wait={waits[0]}"))
        await until(lambda: it.limits.watches.total == 1 or first.done())
        second = it.begun(it.agent.call("GET", f"{path}&wait={waits[1]}"))
        short, long = (second, first) if waits[0] == "5m" else (first, second)
        assert (await short)[2] == b"old"
        await it.agent.put("/v1/kv/a", b"new")
        assert (await long)[2] == b"new"


async def test_client_joining_shared_watch_never_gets_stale_in_flight_response(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        await it.agent.put("/v1/kv/a", b"old")
        path = await it.watch("a") + "&consistent"
        early = it.begun(it.agent.call("GET", path))
        await it.parked(1)
        it.used.answers.clear()
        await it.server.put("/v1/kv/a", b"second")
        await until(lambda: it.limits.connections.total == 2)  # the link and this test: the answer has left
        await it.server.put("/v1/kv/a", b"third")
        late = it.begun(it.agent.call("GET", path))
        await it.waiting(2)
        it.used.answers.set()
        assert ((await early)[2], (await late)[2]) == (b"second", b"third")


@pytest.mark.invariant("caches")
async def test_watches_are_per_token_and_end_on_revocation(tmp_path: Path) -> None:
    async with site(tmp_path, acl=AclSettings()) as it:
        rules = {"Name": "it", "Rules": 'key_prefix "" { policy = "read" }'}
        policy = await make(it.server, it.management, "/v1/acl/policy", rules)
        grants = {"Policies": [{"Name": "it"}]}
        gone, kept = [await make(it.server, it.management, "/v1/acl/token", grants) for _ in range(2)]
        path = await it.watch("a")

        def watch(token: dict[str, Any]) -> asyncio.Task[Any]:
            return it.begun(it.agent.call("GET", path, X_Consul_Token=token["SecretID"]))

        ended, other = [watch(gone), watch(gone)], watch(kept)
        await it.waiting(3)
        await it.parked(2)
        assert (await it.agent.call("GET", path))[0] == 403
        reads = [it.agent.call("GET", "/v1/kv/a", X_Consul_Token=by) for by in (it.management, "", "unknown")]
        assert [status for status, _, _ in await asyncio.gather(*reads)] == [404, 403, 403]
        await it.server.call("DELETE", f"/v1/acl/token/{gone['AccessorID']}", X_Consul_Token=it.management)
        assert [status for status, _, _ in await asyncio.gather(*ended)] == [403, 403]
        assert not other.done()
        await it.server.call("DELETE", f"/v1/acl/policy/{policy['ID']}", X_Consul_Token=it.management)
        assert (await watch(kept))[0] == 403, "who joins without the right is refused, and not parked"


async def test_stalled_client_buffers_one_flow_control_window_and_blocks_no_others(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        await it.agent.put("/v1/kv/large", LARGE)
        before = it.used.answered_bytes
        stalled = await it.process.servers.send(ServerRequest("GET", "/v1/kv/large?raw", {}))
        await until(lambda: it.used.answered_bytes - before >= frames.WINDOW_BYTES)
        assert await it.agent.put("/v1/kv/small", b"1") == b"true"
        assert it.used.answered_bytes - before < frames.WINDOW_BYTES + frames.PART_BYTES
        assert (await stalled.buffer_body(len(LARGE))).head == LARGE


@pytest.mark.parametrize("shared_bytes", [1000, len(LARGE)])
async def test_a_large_answer_reaches_all_clients_of_a_watch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shared_bytes: int
) -> None:
    monkeypatch.setattr("registry.agent.sync.shared_watches.SHARED_BYTES_MAX", shared_bytes)
    async with site(tmp_path) as it:
        await it.agent.put("/v1/kv/a", b"old")
        path = await it.watch("a")
        clients = [it.begun(it.agent.call("GET", path, Accept_Encoding="identity")) for _ in range(4)]
        await it.waiting(4)
        await it.agent.put("/v1/kv/a", LARGE)
        assert [body == LARGE for _, _, body in await asyncio.gather(*clients)] == [True] * 4


async def test_socket_buffer_of_slow_client_stays_below_flow_control_window(tmp_path: Path) -> None:
    """Otherwise the server gets no credit for minutes, and gives up on a client that reads steadily."""
    async with site(tmp_path) as it:
        for number in range(12):
            await it.agent.put(f"/v1/kv/large/{number}", LARGE)
        _, client = await asyncio.open_connection(*it.process.http.split(":"))
        try:
            client.write(b"GET /v1/kv/large/?recurse HTTP/1.1\r\nHost: localhost\r\n\r\n")
            served = api_of(it.process)._connections._open.values()
            await until(
                lambda: any(one._is_writing_paused and tcp_send_progress(one.transport)[1] for one in served)
            )
            assert max(tcp_send_progress(one.transport)[1] for one in served) < frames.WINDOW_BYTES
        finally:
            client.close()


async def test_server_disconnect_aborts_client_response_without_traceback(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with site(tmp_path) as it:
        for number in range(30):
            await it.agent.put(f"/v1/kv/large/{number}", LARGE)
        asked = it.agent.url("/v1/kv/large/?recurse")
        async with it.agent.http.get(asked, headers={"Accept-Encoding": "identity"}) as answer:
            it.used.cut()
            with pytest.raises(aiohttp.ClientPayloadError):
                await answer.read()
    assert [record for record in caplog.records if record.exc_info] == []


async def test_truncated_response_raises_outcome_unknown(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        await it.agent.put("/v1/kv/large", LARGE)
        begun = await it.process.servers.send(ServerRequest("GET", "/v1/kv/large?raw", {}))
        it.used.cut()
        with pytest.raises(OutcomeUnknown):
            await begun.buffer_body(len(LARGE))


async def test_agent_retries_reads_and_session_renewals_but_not_writes_on_disconnect(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        session = json.loads(await it.agent.put("/v1/session/create", {"TTL": "60s", "Checks": []}))["ID"]
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        it.used.answers.clear()
        renewal = it.begun(it.agent.call("PUT", f"/v1/session/renew/{session}"))
        write = it.begun(it.agent.call("PUT", "/v1/kv/a", b"once"))
        await it.parked(0)
        link = it.process.servers._links.get_ready_link(it.used.address)
        await until(lambda: len(link._exchanges) == 3)
        it.used.cut()
        it.used.answers.set()
        status, _, body = await write
        assert (status, b"before it responded" in body) == (500, True)
        assert ((await watch)[2], (await renewal)[0]) == (b"once", 200)
        (row,) = await it.agent.get("/v1/kv/a")
        assert row["CreateIndex"] == row["ModifyIndex"]


@pytest.mark.usefixtures("hurried")
async def test_watch_fails_over_from_unresponsive_server(tmp_path: Path) -> None:
    async with site(tmp_path, relays=2) as it:
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        it.used.answers.clear()
        await it.server.put("/v1/kv/a", b"new")
        assert (await watch)[2] == b"new"


@pytest.mark.usefixtures("hurried")
async def test_blocking_query_survives_stall_of_only_server(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        it.used.answers.clear()
        await until(lambda: it.process.servers._links.get_ready_link(it.used.address) is None)
        it.used.answers.set()
        await it.agent.put("/v1/kv/a", b"new")
        assert (await watch)[2] == b"new"


@pytest.mark.usefixtures("hurried")
async def test_watch_fails_over_from_leaderless_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.sync.link.SILENT_TICKS", 10_000)
    async with site(tmp_path, relays=2) as it:
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        left = it.used
        (link,) = api_of(it.server.registry)._links._open
        cut_off = frames.encode(frames.Pong(60.0, it.server.registry.log.view().cluster.trust_domain))
        link._send_pong = lambda: link._outbox.put(cut_off)
        await until(lambda: not left.open)
        await it.agent.put("/v1/kv/a", b"new")
        assert (await watch)[2] == b"new"


@pytest.mark.usefixtures("hurried")
async def test_partitioned_agent_fails_open_watches_and_rejects_new_requests_quickly(
    tmp_path: Path, virtual_clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with site(tmp_path, relays=2) as it:
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        monkeypatch.setattr("registry.agent.sync.link.DEAD_TICKS", 12)
        for relay in it.relays:
            relay.answers.clear()
        refusal = (500, b"No known Consul servers")
        assert (await watch)[::2] == refusal
        with virtual_clock.within(0.1):
            assert (await it.agent.call("GET", "/v1/kv/a"))[::2] == refusal
        monkeypatch.setattr("registry.agent.sync.link.DEAD_TICKS", 10_000)
        for relay in it.relays:
            relay.answers.set()
        await until(lambda: not it.process.servers._links.are_unreachable)
        assert (await it.agent.call("GET", "/v1/kv/a"))[0] == 404


@pytest.mark.usefixtures("hurried")
async def test_only_stale_reads_succeed_without_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.sync.link.SILENT_TICKS", 10_000)
    async with site(tmp_path, relays=2) as it:
        path = await it.watch("a")
        watch, stale = (it.begun(it.agent.call("GET", path + more)) for more in ("", "&stale"))
        await it.parked(2)
        cut_off = frames.encode(frames.Pong(60.0, it.server.registry.log.view().cluster.trust_domain))
        with monkeypatch.context() as patch:
            patch.setattr(server_end._Link, "_send_pong", lambda link: link._outbox.put(cut_off))
            assert (await watch)[::2] == (500, b"No cluster leader")
            assert (await it.agent.call("GET", "/v1/kv/a"))[::2] == (500, b"No cluster leader")
            assert (await it.agent.call("GET", "/v1/kv/a?stale"))[0] == 404
        await until(lambda: not it.process.servers._links.leaderless_links)
        await it.agent.put("/v1/kv/a", b"new")
        assert (await stale)[2] == (await it.agent.call("GET", "/v1/kv/a?raw"))[2] == b"new"


@pytest.mark.usefixtures("hurried")
async def test_unsynced_local_change_does_not_delay_no_leader_error(
    tmp_path: Path, virtual_clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.sync.link.SILENT_TICKS", 10_000)
    async with site(tmp_path) as it:
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        cut_off = frames.encode(frames.Pong(60.0, it.server.registry.log.view().cluster.trust_domain))
        with monkeypatch.context() as patch:
            patch.setattr(server_end._Link, "_send_pong", lambda link: link._outbox.put(cut_off))
            assert (await watch)[0] == 500
            leader_is_back, ask = asyncio.Event(), it.process.servers.request

            async def held(method: str, target: str, *more: Any) -> Any:
                if target.startswith("/v1/catalog/"):
                    await leader_is_back.wait()
                return await ask(method, target, *more)

            patch.setattr(it.process.servers, "request", held)
            it.begun(it.agent.put("/v1/agent/check/register", {"Name": "sealed", "TTL": "1h"}))
            await until(lambda: it.process._sync.has_pending_changes)
            with virtual_clock.within(1):
                assert (await it.agent.call("GET", "/v1/kv/a"))[::2] == (500, b"No cluster leader")
            leader_is_back.set()


@pytest.mark.usefixtures("hurried")
@pytest.mark.parametrize("change", ["address", "trust"])
async def test_agent_reconnects_to_server_when_address_or_trust_domain_changes(
    tmp_path: Path, change: str
) -> None:
    async with site(tmp_path) as it:
        watch = it.begun(it.agent.call("GET", await it.watch("a")))
        await it.parked(1)
        (old,) = it.used.open
        if change == "address":
            it.process.servers.reconnect()
        else:
            it.process.servers._guard.own = lambda: "another.consul"
        await until(lambda: old not in it.used.open)
        await it.agent.put("/v1/kv/a", b"new")
        assert (await watch)[2] == b"new"


async def test_forwarded_request_is_limited_and_audited_by_agent_address(tmp_path: Path) -> None:
    audit, limits = AuditSettings(tmp_path / "audit.log"), LimitSettings(http_connections_per_source=4)
    async with site(tmp_path, audit=audit, limits=limits) as it:
        await it.agent.put("/v1/kv/a", b"1")
        line = next(line for line in audit.path.read_text().splitlines() if "/v1/kv/a" in line)
        assert "127.0.0.1:" in line
        path = await it.watch("a")
        for number in range(2):  # the link and this test hold the other two places
            it.begun(it.agent.call("GET", f"{path}&other={number}"))
        await it.parked(2)
        assert (await it.agent.call("GET", "/v1/kv/a"))[0] == 429


@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_forwarded_request_counts_against_rate_limit(tmp_path: Path, method: str) -> None:
    limits = LimitSettings(RequestRates(Mode.ENFORCING, source_read=1, source_write=0.5))
    async with site(tmp_path, limits=limits) as it:
        assert 429 in [(await it.agent.call(method, "/v1/kv/a"))[0] for _ in range(30)]


async def test_agent_shutdown_does_not_wait_for_blocking_queries(tmp_path: Path, virtual_clock) -> None:
    async with site(tmp_path) as it:
        _, client = await asyncio.open_connection(*it.process.http.split(":"))
        client.write(f"GET {await it.watch('a')} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        await it.parked(1)
        with virtual_clock.within(1):
            await api_of(it.process).close()
        client.close()
        await it.parked(0)


async def test_reads_via_agent_return_same_responses_as_server(tmp_path: Path) -> None:
    async with site(tmp_path, acl=AclSettings()) as it:
        for key, value in (("first", b"1"), ("small", b"2"), ("large", LARGE)):
            await it.server.call("PUT", f"/v1/kv/{key}", value, X_Consul_Token=it.management)

        async def both(path: str, **headers: str) -> None:
            ours, theirs = [await at.call("GET", path, **headers) for at in (it.agent, it.server)]
            assert ours[::2] == theirs[::2]
            assert {**ours[1], "Date": ""} == {**theirs[1], "Date": ""}

        for key in ("first", "small", "missing", "large", "large"):
            await both(f"/v1/kv/{key}?raw", X_Consul_Token=it.management, Accept_Encoding="identity")
        for _ in range(3):
            await both("/v1/kv/small")
            await both("/v1/kv/small", X_Consul_Token=it.management, Host="page.test")
            await both(f"/v1/kv/small?token={it.management}")
        for token, status in ((it.management, 200), ("", 403)):
            default = {"Token": token}
            await it.agent.call("PUT", "/v1/agent/token/default", default, X_Consul_Token=it.management)
            assert (await it.agent.call("GET", "/v1/kv/small"))[0] == status


async def test_read_is_retried_after_server_connection_is_lost(tmp_path: Path) -> None:
    async with site(tmp_path) as it:
        await it.server.put("/v1/kv/a", b"1")
        await it.agent.get("/v1/kv/a")
        it.used.answers.clear()
        read = it.begun(it.agent.call("GET", "/v1/kv/a?raw"))
        await until(lambda: it.process.servers._links.get_ready_link(it.used.address).is_busy)
        it.used.cut()
        it.used.answers.set()
        assert (await read)[2] == b"1"


def opened(server: Client, **headers: str) -> Any:
    return server.http.ws_connect(server.url(frames.PATH), protocols=(frames.PROTOCOL,), headers=headers)


async def told(socket: Any, *sent: object) -> Any:
    await socket.send_bytes(msgpack.encode(sent))
    message = await socket.receive()
    return frames.FROM_SERVER.decode(message.data)[0] if message.type is aiohttp.WSMsgType.BINARY else None


@pytest.mark.parametrize("headers", [{"Origin": "http://page.test"}, {"X-Forwarded-For": "192.0.2.1"}])
async def test_agent_websocket_endpoint_rejects_browser_and_proxied_handshakes(
    headers: dict[str, str],
) -> None:
    async with running_registry() as server:
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await opened(server, **headers)


async def test_forwarded_remote_request_is_not_treated_as_local(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen = []
    monkeypatch.setattr("registry.api.http.origin.is_local_request", lambda *who: seen.append(who) or False)
    async with running_registry() as server, opened(server) as socket:
        await socket.receive()
        await told(socket, frames.RequestFrame(1, "PUT", "/v1/kv/a", [("X-Forwarded-For", "192.0.2.1")], b""))
    assert [(peer, headers["X-Forwarded-For"]) for peer, headers in seen] == [("127.0.0.1", "192.0.2.1")]


async def test_forwarded_request_with_cookie_keeps_its_body() -> None:
    async with running_registry() as server, opened(server) as socket:
        await socket.receive()
        await told(socket, frames.RequestFrame(1, "PUT", "/v1/kv/a%20b?flags=7", [("Cookie", "a=b")], b"1"))
        [row] = await server.get("/v1/kv/a%20b")
        assert (row["Value"], row["Flags"]) == ("MQ==", 7)


async def test_bad_request_keeps_agent_connection_open_but_bad_frame_closes_it() -> None:
    async with running_registry() as server, opened(server) as socket:
        await socket.receive()
        for status, ask in (
            (400, frames.RequestFrame(1, "GET", "other.test/v1/kv/a", [], b"")),
            (400, frames.RequestFrame(2, "GET", "/v1/kv/" + "a" * server_end.TARGET_CHARS_MAX, [], b"")),
            (
                400,
                frames.RequestFrame(3, "GET", "/v1/kv/a", [("a", "b")] * (server_end.HEADERS_MAX + 1), b""),
            ),
            (413, frames.RequestFrame(4, "PUT", "/v1/kv/a", [], LARGE * 2)),
            (403, frames.RequestFrame(5, "PUT", "/v1/kv/a", [("Origin", "http://page.test")], b"")),
            (404, frames.RequestFrame(6, "GET", frames.PATH, [], b"")),
        ):
            assert (await told(socket, ask)).status == status, ask
        assert await told(socket, [99]) is None


async def test_stopping_server_declines_new_requests() -> None:
    async with running_registry() as server, opened(server) as socket:
        await socket.receive()
        api = api_of(server.registry)
        tasks = Tasks()
        closing = tasks.spawn(api._links.close(60.0), "closing")
        assert frames.FROM_SERVER.decode((await socket.receive()).data) == [frames.GoAway()]
        assert await told(socket, frames.RequestFrame(1, "PUT", "/v1/kv/a", [], b"1")) == frames.Declined(1)
        await socket.close()
        await closing


async def test_server_closes_a_silent_link_but_not_one_that_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_end, "IDLE_TIMEOUT_S", 0.3)
    async with running_registry() as server, opened(server) as silent, opened(server) as pinging:
        for socket in silent, pinging:
            await socket.receive()  # the greeting
        closing = asyncio.ensure_future(silent.receive())
        async with asyncio.timeout(10):
            while not closing.done():
                assert isinstance(await told(pinging, frames.Ping()), frames.Pong)
                await asyncio.sleep(0.02)
        assert closing.result().type is aiohttp.WSMsgType.CLOSE
        assert isinstance(await told(pinging, frames.Ping()), frames.Pong)
