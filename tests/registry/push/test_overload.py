"""An overloaded server gets slower, and stays right. Work takes virtual time here, and agents need no
network."""

import asyncio

import grpc
import orjson
import pytest

from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.credentials import read_credential
from registry.limits.settings import LimitSettings
from registry.observe.proxies import ProxyStatus
from registry.push.pusher import Stream
from tests.support.control_plane.enrolment import hello, joined
from tests.support.control_plane.mesh_streams import ORDERS, WEB, Sidecar
from tests.support.control_plane.registry import running_registry, service
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.pb.mesh.v1 import mesh_pb2 as pb


class Agents:
    def __init__(self, registry):
        self._registry = registry
        self._table = registry._agents_port.liveness.leases
        self._leases = {}

    def connect(self, *numbers):
        for it in numbers:
            self._leases[it] = self._table.grant(
                f"vm-{it}", hello(it).hello, self._registry.lag.responsive_time_s()
            )

    def disconnect(self, *numbers):
        for it in numbers:
            self._table.renew(self._leases[it], self._registry.lag.responsive_time_s())
            self._table.end(self._leases[it])

    def critical(self):
        checks = self._registry.log.view()[CHECKS].values()
        return {it.node for it in checks if it.id == "serfHealth" and it.status == "critical"}


@pytest.fixture
async def client():
    async with running_registry() as client:
        yield client


@pytest.fixture
async def agents(client, tmp_path):
    agents = Agents(client.registry)
    for number in range(6):
        (folder := tmp_path / str(number)).mkdir()
        await joined(client, folder, f"vm-{number}")
        agents.connect(number)
    await asyncio.sleep(20)
    return agents


@pytest.mark.invariant("liveness")
async def test_server_stall_does_not_expire_live_agents_sessions_or_ttl_checks(client, agents, virtual_clock):
    session = orjson.loads(await client.put("/v1/session/create", {"Node": "vm-0", "TTL": "10s"}))["ID"]
    await client.register({"Name": "db", "Check": {"TTL": "15s", "Status": "passing"}})
    await asyncio.sleep(2)
    agents.disconnect(0, 1)  # they give up on a server that does not answer
    virtual_clock.advance(60)
    await asyncio.sleep(5)
    agents.connect(0)
    assert await client.get("/v1/health/state/critical") == []
    assert await client.get(f"/v1/session/info/{session}")
    await asyncio.sleep(4)
    assert agents.critical() == {"vm-1"}


async def test_check_ttl_restarts_after_leaderless_period(client, monkeypatch):
    await client.register({"Name": "db", "Check": {"TTL": "10s", "Status": "passing"}})
    log = client.registry.log
    cut_off = log.status()._replace(last_contact_s=100.0)
    with monkeypatch.context() as patch:
        patch.setattr(log, "status", lambda: cut_off)
        patch.setattr(log, "read_index", asyncio.Event().wait)
        await asyncio.sleep(30)
    await asyncio.sleep(9)
    assert await client.get("/v1/health/state/critical") == []
    await asyncio.sleep(3)
    assert len(await client.get("/v1/health/state/critical")) == 1


async def test_mass_agent_failure_is_detected_after_longer_grace_period(agents):
    agents.disconnect(*range(5))
    await asyncio.sleep(30)
    assert not agents.critical()
    await asyncio.sleep(5)
    assert len(agents.critical()) == 5


async def test_overload_delays_only_non_security_config_pushes(client, agents, virtual_clock, monkeypatch):
    pusher, tasks, last = client.registry.mesh.pusher, Tasks(), {}
    resources = pusher.fanout.resources
    monkeypatch.setattr(pusher.fanout, "resources", lambda it: virtual_clock.advance(0.02) and resources(it))

    async def proxy(key):
        record = read_credential(client.registry.log.view(), key).rows
        with pusher.subscribe(stream := Stream(record, pb.Hello(), ProxyStatus(key, "", "", 0))):
            while delta := await stream.outbox.get():
                last[stream] = delta
                pusher.on_ack(stream, pb.Ack(nonce=delta.nonce))

    async def churn():
        for number in range(1, 11):  # each takes 2 s to push
            entry = {"Kind": "service-resolver", "Name": "orders", "ConnectTimeout": f"{number}s"}
            await client.put("/v1/config", entry)
            await asyncio.sleep(1)

    def having(test):
        return sum(any(map(test, it.upserts)) for it in last.values())

    web, orders = [(await client.credential(it)).instance_key for it in (service("web", "orders"), ORDERS)]
    try:
        for key in [web] * 100 + [orders]:
            tasks.spawn(proxy(key), "proxy")
        load = tasks.spawn(churn(), "churn")
        agents.disconnect(0)
        await asyncio.sleep(6)
        assert len(pusher.fanout.queue) > 40
        with virtual_clock.within(0.5):
            await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "deny"})
            await until(lambda: having(lambda it: it.intentions.rules))
        await load
        assert agents.critical() == {"vm-0"}
        with virtual_clock.within(3):
            await until(lambda: having(lambda it: it.target.connect_timeout_ms == 10_000) == 100)
        assert client.registry.lag.peak.value() < 0.2 < 1 < pusher.delay_s()
    finally:
        await tasks.close()


async def test_full_server_rejects_new_proxies_and_serves_existing_ones():
    async with running_registry(limits=LimitSettings(proxies=1)) as client, client.channel() as channel:
        web, orders = [(await client.credential(it)).metadata() for it in (WEB, ORDERS)]
        first = await Sidecar(channel, web).hello()
        await first.delta()
        refused = await Sidecar(channel, orders).hello()
        assert await refused.ended() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "--max-proxies" in await refused.call.details()
        await (await Sidecar(channel, orders).hello(proxy="cached")).delta()  # it serves already
        await (await Sidecar(channel, web).hello()).delta()  # its successor in a hot restart
        await client.put("/v1/connect/intentions/exact?source=a&destination=web", {"Action": "deny"})
        assert [it.name for it in (await first.delta()).upserts] == ["intentions"]
