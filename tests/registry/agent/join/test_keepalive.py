"""What keeps an agent a member: renewals in time, another root, another server."""

import asyncio
import random
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509

from registry.agent.join import keepalive as module
from registry.agent.join import schedule
from registry.agent.join.files import FILE, Membership, MembershipFiles
from registry.agent.join.keepalive import KeepAlive
from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.checks import CHECKS
from registry.liveness.limits import AgentTimeouts
from registry.processes import leader_loop
from tests.support.control_plane.catalog import node, service
from tests.support.control_plane.enrolment import agents, channel, hello, joined
from tests.support.control_plane.registry import Client, running_registry
from tests.support.faults.delayed_port import late_port
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.clock import SystemClock

pytestmark = pytest.mark.usefixtures("short_rounds")


@asynccontextmanager
async def kept(member: Membership, folder: Path) -> AsyncIterator[KeepAlive]:
    keep_alive = KeepAlive(member, MembershipFiles(folder), lambda: hello().hello, SystemClock(), lambda: 0.5)
    keep_alive.start()
    try:
        yield keep_alive
    finally:
        await keep_alive.close()


def status(client: Client, node: str) -> str:
    row = client.registry.log.view()[CHECKS].get((node, "serfHealth"))
    return row.status if row else ""


def passing(client: Client) -> bool:
    return status(client, "vm-1") == "passing"


async def test_certificate_is_renewed_before_half_life_and_saved(tmp_path: Path) -> None:
    async with running_registry(leaf_ttl=timedelta(seconds=10)) as client:
        member = await joined(client, tmp_path)
        async with kept(member, tmp_path) as keep_alive:
            await until(lambda: keep_alive.membership is not member)
            renewed = keep_alive.membership
            assert renewed.key_pem != member.key_pem
            assert renewed.not_before_s < (member.not_before_s + member.not_after_s) / 2
            await until(lambda: MembershipFiles(tmp_path).load("vm-1") == keep_alive.membership)
            assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600
            await until(lambda: bool(keep_alive.lease_server))  # by the new one
            assert passing(client)


@pytest.mark.parametrize("ahead_s", [0, 4 * 86400, -4 * 86400])
async def test_renewal_schedule_uses_server_time_despite_clock_skew(tmp_path: Path, ahead_s: int) -> None:
    class WrongClock(SystemClock):
        def wall(self) -> float:
            return super().wall() + ahead_s

    async with running_registry(leaf_ttl=timedelta(seconds=120)) as client:
        member, files = await joined(client, tmp_path), MembershipFiles(tmp_path)
        keep_alive = KeepAlive(member, files, lambda: hello().hello, WrongClock(), lambda: 0.0)
        await keep_alive.renew()
        new = keep_alive.membership
        assert (
            new.not_before_s
            < keep_alive.server_time()
            < schedule.renew_at(new.not_before_s, new.not_after_s, 0)
        )
        assert round(keep_alive.clock_ahead_s / 3600) == ahead_s / 3600


@pytest.mark.parametrize("between_leases", [False, True])
async def test_graceful_agent_restart_keeps_node_passing(tmp_path: Path, between_leases: bool) -> None:
    """One that is killed later is found out earlier."""
    async with running_registry(agent_timeouts=AgentTimeouts(lost_after_s=0.2, leader_grace_s=0)) as client:
        members = []
        for name in ("vm-1", "vm-2"):
            (tmp_path / name).mkdir()
            members.append(await joined(client, tmp_path / name, name))
        async with channel(client, members[1].key_pem, members[1].chain_pem) as line:
            killed = agents(line).Lease()
            await killed.write(hello(2))
            async with kept(members[0], tmp_path / "vm-1") as keep_alive:
                await until(lambda: bool(keep_alive.lease_server))
                await until(lambda: status(client, "vm-1") == status(client, "vm-2") == "passing")
                if between_leases:
                    keep_alive.reconnect()  # as after the renewal of its certificate
                    while keep_alive.lease_server:  # noqa: ASYNC110 - the gap lasts only a few turns
                        await asyncio.sleep(0)
            killed.cancel()
            await until(lambda: status(client, "vm-2") == "critical")
            assert passing(client)


async def test_agent_renews_certificate_soon_after_root_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "ROOT_SPREAD_S", 0.1)
    async with running_registry() as client:
        member = await joined(client, tmp_path)
        async with kept(member, tmp_path) as keep_alive:
            await until(lambda: bool(keep_alive.lease_server))
            await client.put("/v1/connect/ca/configuration?rotate", {})
            await until(lambda: keep_alive.membership is not member)
            assert keep_alive.membership.signing_key_id != member.signing_key_id
            assert len(x509.load_pem_x509_certificates(keep_alive.membership.roots_pem.encode())) == 2
            await until(lambda: bool(keep_alive.lease_server))


async def test_lease_fails_over_from_unreachable_server(tmp_path: Path) -> None:
    async with running_registry() as client:
        member = await joined(client, tmp_path)
        addresses = (*(f"127.0.0.1:{free_port()}" for _ in range(2)), client.registry.agents)
        async with kept(replace(member, agent_addresses=addresses), tmp_path) as keep_alive:
            await until(lambda: keep_alive.lease_server == client.registry.agents)


@pytest.mark.system
async def test_lease_periodically_rebalances_across_servers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "REBALANCE_S", 0.1)
    async with running_registry() as client:
        member = await joined(client, tmp_path)
        port = client.registry.agents.rpartition(":")[2]
        same = {f"127.0.0.1:{port}", f"localhost:{port}"}
        member, seen = replace(member, agent_addresses=tuple(same)), set[str]()
        draw = random.Random(7).random
        monkeypatch.setattr(KeepAlive, "_apply_reply", never)  # the registry knows itself by one name only
        keep_alive = KeepAlive(member, MembershipFiles(tmp_path), lambda: hello().hello, SystemClock(), draw)
        keep_alive.start()

        def both() -> bool:
            seen.add(keep_alive.lease_server)
            return same <= seen

        try:
            await until(both)
        finally:
            await keep_alive.close()


def never(*_: object) -> None:
    return None


async def test_lease_fails_over_from_unresponsive_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CONNECT_TIMEOUT_S", 0.2)
    held: list[asyncio.StreamWriter] = []
    silent = await asyncio.start_server(lambda _reader, writer: held.append(writer), "127.0.0.1", 0)
    async with silent, running_registry() as client:
        member = await joined(client, tmp_path)
        address = f"127.0.0.1:{silent.sockets[0].getsockname()[1]}"
        addresses = (address, client.registry.agents)
        async with kept(replace(member, agent_addresses=addresses), tmp_path) as keep_alive:
            await until(lambda: keep_alive.lease_server == client.registry.agents)
        silent.close()
        for writer in held:  # the server waits for its connections
            writer.close()


@pytest.mark.parametrize("limit", ["HANDSHAKE_S_MIN", "CONNECT_TIMEOUT_S"])
async def test_timeouts_grow_until_a_busy_server_grants_the_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(module, limit, 0.1)
    async with running_registry() as client, late_port(client.registry.agents, 0.3) as address:
        member = await joined(client, tmp_path)
        async with kept(replace(member, agent_addresses=(address,)), tmp_path) as keep_alive:
            await until(lambda: keep_alive.lease_server)
            assert keep_alive.lease_server == address


async def test_lease_resumes_after_registry_restart(tmp_path: Path) -> None:
    agent, data = tmp_path / "agent", tmp_path / "data"
    agent.mkdir()
    async with running_registry(data_dir=data) as client:
        member = await joined(client, agent)
        port = int(client.registry.agents.rpartition(":")[2])
        async with kept(member, agent) as keep_alive:
            await until(lambda: bool(keep_alive.lease_server))
            await client.registry.close()
            await until(lambda: not keep_alive.lease_server)
            async with running_registry(data_dir=data, agent_port=port) as again:
                await until(lambda: bool(keep_alive.lease_server))
                await until(lambda: passing(again))


async def test_agent_learns_server_list_changes_over_lease_stream(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        leader_loop, "POLL_INTERVAL_S", 3600.0
    )  # the leader would drop a server that is no member
    async with running_registry() as client:
        member = await joined(client, tmp_path)
        async with kept(member, tmp_path) as keep_alive:
            await until(lambda: bool(keep_alive.lease_server))
            other = service("consul", on="s2", meta={"server_id": "s2", "agent_port": "8301"})
            await client.registry._writer.propose(
                lambda it: register(it, node("s2", address="10.0.0.2"), [other])
            )
            wanted = {client.registry.agents, "10.0.0.2:8301"}
            await until(lambda: set(keep_alive.membership.agent_addresses) == wanted)
            await until(lambda: MembershipFiles(tmp_path).load("vm-1") == keep_alive.membership)
            await client.put("/v1/catalog/deregister", {"Node": "s2"})
            await until(lambda: keep_alive.membership.agent_addresses == (client.registry.agents,))


@pytest.mark.parametrize("draw", [0.0, 0.5, 0.999])
def test_renewal_and_retry_delays_stay_within_bounds(draw: float) -> None:
    assert 30 <= schedule.renew_at(0, 100, draw) < 50
    assert 0.5 <= schedule.renewal_retry_s(100, 99, draw) <= 1.0
    assert schedule.renewal_retry_s(1e6, 0, draw) <= schedule.RETRY_S_MAX
    assert schedule.failover_delay_s(0, draw) <= schedule.PAUSE_S_MIN
    assert schedule.failover_delay_s(99, draw) <= schedule.PAUSE_S_MAX
    assert 0 <= schedule.new_root_delay_s(100, 0, draw) <= 10


async def test_lease_connects_to_high_latency_server(tmp_path: Path) -> None:
    async with running_registry() as client, late_port(client.registry.agents, 0.25) as address:
        member = replace(await joined(client, tmp_path), agent_addresses=(address,))
        async with kept(member, tmp_path) as keep_alive:
            await until(lambda: bool(keep_alive.lease_server))


def test_renewal_timeout_scales_with_remaining_certificate_lifetime() -> None:
    assert 3 * schedule.renewal_timeout_s(not_after_s=5, now_s=0) < 5
    assert schedule.renewal_timeout_s(not_after_s=3600, now_s=0) == schedule.TIMEOUT_S_MAX


async def test_a_certificate_that_cannot_be_saved_is_still_used(tmp_path: Path) -> None:
    async with running_registry() as client:
        member, files = await joined(client, tmp_path), MembershipFiles(tmp_path / FILE / "unwritable")
        keep_alive = KeepAlive(member, files, lambda: hello().hello, SystemClock(), lambda: 0.0)
        await keep_alive.renew()
        assert keep_alive.membership.key_pem != member.key_pem
