"""`/v1/mesh/tap/:service`: what sidecars tell comes to who asked, by the rules of now, and bounded."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from registry.observe.taps import QUEUE_MAX, READERS_MAX, Reader
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.mesh_streams import ORDERS, begun, ended
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until
from weft.pb.mesh.v1.observe_pb2 import Observation, ObservationRequest, Tapped
from weft.pb.server.v1.server_pb2 import TapResponse

pytestmark = pytest.mark.usefixtures("short_rounds")

SOON_S = 15.0


class Lines:
    """An answer that goes on."""

    def __init__(self, answer: aiohttp.ClientResponse) -> None:
        self.answer = answer

    async def next(self) -> dict[str, Any]:
        async with asyncio.timeout(SOON_S):
            while not (line := (await self.answer.content.readline()).strip()):
                assert not self.answer.content.at_eof(), "it has ended"
            return dict(json.loads(line))

    async def rest(self) -> list[dict[str, Any]]:
        async with asyncio.timeout(SOON_S):
            return [json.loads(line) for line in (await self.answer.read()).splitlines() if line.strip()]


@asynccontextmanager
async def tap(client: Client, query: str = "", token: str = "") -> AsyncIterator[Lines]:
    headers = {"X-Consul-Token": token} if token else {}
    async with client.http.get(client.url(f"/v1/mesh/tap/orders?{query}"), headers=headers) as answer:
        assert answer.status == 200, await answer.text()
        assert answer.headers["Content-Type"] == "application/x-ndjson"
        yield Lines(answer)


async def asked(stream: Any) -> ObservationRequest:
    async with asyncio.timeout(SOON_S):
        request = await stream.read()
    assert isinstance(request, ObservationRequest)
    return request


def tapped(number: int, *requests: bytes, **more: Any) -> Observation:
    return Observation(tapped=Tapped(id=number, requests=requests, **more))


@asynccontextmanager
async def sidecar(client: Client) -> AsyncIterator[Any]:
    credential = await client.credential(ORDERS)
    async with client.channel() as channel:
        yield await begun(channel, credential.metadata())


async def test_tapped_requests_reach_client_up_to_limit(client: Client) -> None:
    async with sidecar(client) as stream, tap(client, "status=UNAVAILABLE&path=/x&limit=2") as lines:
        assert await lines.next() == {"tap": {"sidecars": 1}}
        request = await asked(stream)
        assert request.tap.query == "direction=inbound&status=UNAVAILABLE&path=%2Fx"
        await stream.write(tapped(request.tap.id, b'{"path":"/x","sidecar":"forged"}', lost=3))
        assert await lines.next() == {"tap": {"lost": 3}}
        assert await lines.next() == {"path": "/x", "sidecar": "dc1/" + _node(client) + "/orders"}
        await stream.write(tapped(request.tap.id, b'{"n":2}', b'{"n":3}'))
        assert [it["n"] for it in await lines.rest()] == [2], "there were enough"
        assert (await asked(stream)).end_tap.id == request.tap.id


@pytest.mark.parametrize(
    ("query", "note"),
    [
        ("path=items", "a path begins with a slash"),
        ("path=/items%3Fa", "does not see the query"),
        ("source=wbe", "no service named wbe"),
        ("source=web&direction=outbound", "is orders itself"),
        ("path=/items", "a TCP connection has no path"),
        ("source=orders", ""),
        ("source=web@east", ""),
    ],
)
async def test_tap_says_why_its_filter_cannot_match(client: Client, query: str, note: str) -> None:
    await client.put("/v1/config", {"Kind": "service-defaults", "Name": "orders", "Protocol": "tcp"})
    async with sidecar(client), tap(client, query) as lines:
        first = (await lines.next())["tap"]
        assert note in first["note"] if note else first == {"sidecars": 1}


def _node(client: Client) -> str:
    return client.registry.node


async def test_late_sidecar_joins_running_tap(client: Client) -> None:
    async with tap(client) as lines:
        assert await lines.next() == {"tap": {"sidecars": 0}}
        async with sidecar(client) as stream:
            assert await lines.next() == {"tap": {"sidecars": 1}}
            assert (await asked(stream)).WhichOneof("kind") == "tap"
        assert await lines.next() == {"tap": {"sidecars": 0}}


class OtherServers:
    """Two: the first has no sidecar of the service and says so at once, the other needs a while."""

    async def tap(self, address: str, *_: object) -> AsyncIterator[TapResponse]:
        if address == "slow":
            await asyncio.sleep(1.2)  # longer than a reader waits for news
        yield TapResponse(sidecars=int(address == "slow"))
        await asyncio.Event().wait()


async def test_tap_reports_sidecar_count_only_after_all_servers_respond(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    tap_hub = client.registry.mesh._tap_hub
    monkeypatch.setattr(tap_hub, "_to_leader", OtherServers())
    monkeypatch.setattr(tap_hub, "_addresses", lambda: ["fast", "slow"])
    async with tap(client) as lines:
        assert await lines.next() == {"tap": {"sidecars": 1}}


async def test_reconnected_sidecar_stays_in_tap_sidecar_count(client: Client) -> None:
    """Its old stream may end after the new one has begun."""
    credential = await client.credential(ORDERS)
    async with tap(client) as lines, client.channel() as new:
        assert await lines.next() == {"tap": {"sidecars": 0}}
        async with client.channel() as old:
            await begun(old, credential.metadata())
            await begun(new, credential.metadata())
            assert await lines.next() == {"tap": {"sidecars": 1}}
        tap_hub = client.registry.mesh._tap_hub
        await until(lambda: len(tap_hub._streams) == 1)
        (reader,) = tap_hub._readers.values()
        assert (await reader.next(0)).sidecars == 1


async def test_tap_ends_on_timeout_or_client_disconnect(client: Client) -> None:
    tap_hub = client.registry.mesh._tap_hub
    for seconds in ("0.2", "0.000000001"):  # the second is over before the server looks
        async with tap(client, f"seconds={seconds}") as lines:
            assert await lines.rest() == [{"tap": {"sidecars": 0}}]
    async with tap(client) as lines:
        await lines.next()
        assert tap_hub._readers
    await until(lambda: not tap_hub._readers)


async def test_sidecar_of_other_service_cannot_inject_tap_events(client: Client) -> None:
    """Another service's sidecar that guesses the number of a tap is not heard."""
    other = await client.credential({**ORDERS, "Name": "other", "ID": "other"})
    async with sidecar(client) as stream, client.channel() as channel, tap(client, "limit=1") as lines:
        await lines.next()
        number = (await asked(stream)).tap.id
        stranger = await begun(channel, other.metadata())
        await stranger.write(tapped(number, b'{"forged":1}'))
        await stream.write(tapped(number, b'{"true":1}'))
        assert "true" in await lines.next()


@pytest.mark.parametrize("request_", [b"", b"[]", b"{", b'{"a":"' + b"x" * 70_000 + b'"}'])
async def test_malformed_tap_event_ends_sidecar_stream(client: Client, request_: bytes) -> None:
    async with sidecar(client) as stream:
        await stream.write(tapped(1, request_))
        assert (await ended(stream)).name == "INVALID_ARGUMENT"


async def test_invalid_tap_query_returns_400(client: Client) -> None:
    for query, says in (
        ("status=nonsense", "status 'nonsense' is not valid: use one such as UNAVAILABLE, 503 or 5xx"),
        ("seconds=3601", "seconds must be a number above 0 and at most 3600, not '3601'"),
        ("limit=0", "limit '0': must be from 1 to 100000"),
        ("direction=up", "direction must be inbound or outbound, not 'up'"),
    ):
        status, _, body = await client.call("GET", f"/v1/mesh/tap/orders?{query}")
        assert (status, body.decode()) == (400, says)


async def test_tap_requires_service_write_and_ends_on_token_deletion() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        for name, rules in (("w", 'service "orders" { policy = "write" }'), ("o", 'operator = "write"')):
            await make(client, management, "/v1/acl/policy", {"Name": name, "Rules": rules})
        await make(
            client,
            management,
            "/v1/acl/policy",
            {"Name": "r", "Rules": 'service "orders" { policy = "read" }'},
        )
        may, sees, operates = [
            await make(client, management, "/v1/acl/token", {"Policies": [{"Name": name}]}) for name in "wro"
        ]
        status, _, _ = await client.call("GET", "/v1/mesh/tap/orders", X_Consul_Token=sees["SecretID"])
        assert status == 403, "who may read the service may not read its requests"
        async with tap(client, "seconds=0.1", operates["SecretID"]) as lines:
            await lines.rest()
        async with tap(client, token=may["SecretID"]) as lines:
            await lines.next()
            path = f"/v1/acl/token/{may['AccessorID']}"
            assert (await client.call("DELETE", path, X_Consul_Token=management))[0] == 200
            assert await lines.rest() == [], "the token is gone, and so is the tap"


async def test_concurrent_taps_per_server_are_limited(client: Client) -> None:
    tap_hub = client.registry.mesh._tap_hub
    opened = [tap_hub.tap_local("orders", "") for _ in range(READERS_MAX)]
    for one in opened:
        one.__enter__()
    status, _, body = await client.call("GET", "/v1/mesh/tap/orders")
    assert (status, body) == (429, b"32 taps are open on this server already; close one")
    for one in opened:
        one.__exit__(None, None, None)


async def test_slow_reader_gets_count_of_dropped_events() -> None:
    reader = Reader(1, "orders", "")
    reader.enqueue([b"{}"] * (QUEUE_MAX + 7), lost=2)
    batch = await reader.next(SOON_S)
    assert (batch.lost, len(batch.requests)) == (9, 100)
    for _ in range(QUEUE_MAX // 100 - 1):
        batch = await reader.next(SOON_S)
    assert (batch.lost, len(batch.requests)) == (0, 100)
    assert (await reader.next(0.01)).requests == []
