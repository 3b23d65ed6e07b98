"""Blocking queries: reference section 3."""

import asyncio

import pytest

from registry.api.http import blocking
from registry.api.http.handling import ReadResult
from registry.api.http.query import Consistency
from registry.catalog.state import State
from registry.replica.port import Status
from tests.registry.api.parking import parked
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until

HEALTH = "/v1/health/service/web"


async def test_query_for_absent_service_blocks_until_registration(client: Client) -> None:
    index = await client.index(HEALTH)
    assert index >= 1
    waiting = await parked(client, f"{HEALTH}?index={index}&wait=60s")
    await client.register({"Name": "web"})
    _, headers, body = await waiting
    assert b'"web"' in body
    assert int(headers["X-Consul-Index"]) > index


async def test_health_query_index_ignores_changes_to_other_services(client: Client) -> None:
    await client.register({"Name": "web"})
    index = await client.index(HEALTH)
    waiting = await parked(client, f"{HEALTH}?index={index}&wait=60s")
    for n in range(5):
        await client.register({"Name": f"other-{n}", "Check": {"TTL": "10s"}})
    await client.put("/v1/connect/intentions/exact?source=a&destination=web", {"Action": "deny"})
    assert not waiting.done()
    assert await client.index(HEALTH) == index
    await client.register({"Name": "web", "ID": "web-2"})
    await waiting


async def test_check_update_and_deregistration_wake_service_health_query(client: Client) -> None:
    await client.register({"Name": "web", "Check": {"TTL": "60s"}})
    waiting = await parked(client, f"{HEALTH}?index={await client.index(HEALTH)}&wait=60s")
    await client.put("/v1/agent/check/pass/service:web")
    assert b'"Status":"passing"' in (await waiting)[2]
    waiting = await parked(client, f"{HEALTH}?index={await client.index(HEALTH)}&wait=60s")
    await client.put("/v1/agent/service/deregister/web")
    assert (await waiting)[2] == b"[]"


async def test_timed_out_blocking_query_returns_same_body_and_index(client: Client) -> None:
    await client.register({"Name": "web"})
    index = await client.index(HEALTH)
    _, headers, body = await client.call("GET", f"{HEALTH}?index={index}&wait=10ms")
    assert int(headers["X-Consul-Index"]) == index
    assert body == (await client.call("GET", HEALTH))[2]


async def test_stale_or_zero_index_returns_immediately(client: Client) -> None:
    await client.register({"Name": "web"})
    index = await client.index(HEALTH)
    for older in (0, index - 1):
        assert (await client.call("GET", f"{HEALTH}?index={older}&wait=60s"))[0] == 200


async def test_service_list_index_changes_with_names_and_tags_but_not_health(client: Client) -> None:
    await client.register({"Name": "web", "ID": "web-2", "Check": {"TTL": "60s"}})
    index = await client.index("/v1/catalog/services")
    await client.put("/v1/agent/check/pass/service:web-2")
    assert await client.index("/v1/catalog/services") == index
    await client.register({"Name": "web", "ID": "web-2", "Tags": ["v2"]})
    assert await client.index("/v1/catalog/services") > index


async def test_client_disconnect_removes_watcher(client: Client) -> None:
    watchers = client.registry.log._machine.watchers
    before = len(watchers)
    waiting = await parked(client, f"{HEALTH}?index={await client.index(HEALTH)}&wait=60s")
    assert len(watchers) > before
    waiting.cancel()
    await until(lambda: len(watchers) <= before)


class StillLog:
    """A log on which nothing moves: it tells how long it was asked to wait."""

    def __init__(self) -> None:
        self.asked: list[tuple[tuple[str, ...], float]] = []
        self.now = 0.0
        self.gates: list[bool] = []
        self.silent_s = 0.0

    def view(self) -> State:
        return State()

    async def read_index(self, *, consistent: bool = False) -> int:
        self.gates.append(consistent)
        return 7

    def status(self) -> Status:
        return Status("", (), False, 7, 7, False, last_contact_s=self.silent_s)

    async def wait(self, keys: tuple[tuple[str, ...], ...], _after: int, timeout_s: float) -> None:
        self.asked.append((keys[0], timeout_s))
        self.now += timeout_s


async def test_blocking_query_jitters_wait_and_watches_only_data_it_read() -> None:
    log = StillLog()
    found = ReadResult([], 7, (("service", "web"),))
    wish = blocking.QueryOptions(Consistency.DEFAULT, after_index=7, wait_s=160.0)
    answered, sure = await blocking.read(
        log,  # type: ignore[arg-type]
        lambda _state: found,
        wish,
        random=lambda: 0.5,
        monotonic=lambda: log.now,
    )
    assert (answered, sure) == (found, Consistency.DEFAULT)
    assert log.asked == [(("service", "web"), 165.0)]
    assert log.gates == [False, False]


@pytest.mark.parametrize(
    ("wanted", "max_stale_s", "silent_s", "sure", "gates"),
    [
        (Consistency.DEFAULT, None, 0.0, Consistency.DEFAULT, [False]),
        (Consistency.CONSISTENT, None, 0.0, Consistency.CONSISTENT, [True]),
        (Consistency.STALE, None, 3600.0, Consistency.STALE, []),
        (Consistency.STALE, 10.0, 9.0, Consistency.STALE, []),
        (Consistency.STALE, 10.0, 11.0, Consistency.DEFAULT, [False]),
    ],
)
async def test_each_consistency_mode_uses_matching_read_barrier(
    wanted: Consistency, max_stale_s: float | None, silent_s: float, sure: Consistency, gates: list[bool]
) -> None:
    log = StillLog()
    log.silent_s = silent_s
    assert await blocking.await_consistency(log, wanted, max_stale_s) is sure  # type: ignore[arg-type]
    assert log.gates == gates


async def test_blocking_query_ends_on_shutdown(virtual_clock) -> None:
    async with running_registry() as client:
        waiting = await parked(client, f"{HEALTH}?index={await client.index(HEALTH)}&wait=60s")
        with virtual_clock.within(15):
            await client.registry.close()
        await asyncio.wait((waiting,))
        assert waiting.exception() is not None or waiting.result()[0] == 500
