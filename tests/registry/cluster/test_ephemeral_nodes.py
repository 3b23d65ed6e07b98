"""When an ephemeral node leaves or is removed, and who gets its name. Two servers take part."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import pytest

from registry.catalog.apply import raise_if_refused
from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.credentials import CREDENTIALS, mint_credential
from registry.catalog.tables.join_tokens import JoinToken, create_join_token
from registry.catalog.tables.members import MEMBERS, redeem_join_token
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.services import SERVICES
from registry.catalog.tables.suspended_credentials import get_suspended
from registry.cluster import agents
from registry.cluster.agents import AgentLiveness
from registry.errors import Conflict, NotReady
from registry.liveness.leases import LeaseTable
from registry.liveness.limits import DEFAULT_TIMEOUTS
from registry.replica.port import Status
from registry.replica.writer import Writer
from tests.support.control_plane.catalog import MemoryCatalog, digest, node, server, service, stamp
from weft.kernel.aio import Tasks
from weft.pb.agent.v1.agent_pb2 import Ending, Hello
from weft.pb.catalog.v1.enrolment_pb2 import AgentLeaf, Returning
from weft.protocol.lineage import Lineage

GROUP, OTHER_GROUP, CODE = "0123456789abcdef", "fedcba9876543210", b"c" * 32
EPOCH_S, NEVER_MS = 1_000_000, 10**10
LEAVING = Ending(is_leaving=True)
MINUTE = 60


class LeaderAndFollower:
    """The leader s1 and the follower s2 share one catalog. All agents and sidecars connect to s2."""

    def __init__(self) -> None:
        self.world, self.term, self.lost_s = MemoryCatalog.set_up(), 1, 0.0
        self.sidecars: set[str] = set()
        self.envoys: set[str] = set()
        self.probed: list[str] = []
        self.can_report = True
        self._numbers, self._held = count(1), {}
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        for name in "s1", "s2":
            self.world.do(register(self._stamp(), node(name), [replace(server(name), node=name)]))
        for token_id in GROUP, OTHER_GROUP:
            row = JoinToken(token_id, CODE, "vm-", True, expires_ms=NEVER_MS, reusable=True)
            self.world.do(create_join_token(self._stamp(), row))
        self.leases = LeaseTable("s2", b"run")
        self.leader = self._server(LeaseTable("s1", b"run"), set)
        self.follower = self._server(self.leases, lambda: self.sidecars)

    def _server(self, leases, sidecars):
        def status():
            return Status("s1", (), leases.server_id == "s1", 0, 0, True, leases.server_id, "s1", self.term)

        async def propose(command):
            self.world.do(command)

        log = SimpleNamespace(view=lambda: self.world.state, status=status, propose=propose)
        clock = SimpleNamespace(wall=self.wall, monotonic=self._loop.time)
        lag = SimpleNamespace(responsive_time_s=self._now, has_stalled=lambda within_s: False)
        writer = Writer(log, clock, lambda _: stamp().request_id)
        return AgentLiveness(
            log, writer, leases, self, DEFAULT_TIMEOUTS, lag, lambda: ("s1", "s2"), sidecars, self._probe
        )

    async def _probe(self, nodes):
        self.probed += nodes
        await asyncio.sleep(2)
        return self.envoys.intersection(nodes)

    async def report(self, request):
        if not self.can_report:
            raise NotReady("the follower is busy")
        return self.leader.receive_report(request)

    def wall(self):
        return EPOCH_S + self._loop.time() - self._began

    def _now(self):
        return self._loop.time() - self.lost_s

    def _stamp(self):
        return stamp(int(self.wall() * 1000))

    def join(self, name, token_id=GROUP, **given):
        number = next(self._numbers)
        command = redeem_join_token(
            self._stamp(),
            token_id,
            CODE,
            node=name,
            key_digest=digest(str(number)),
            leaf=AgentLeaf(serial=bytes([number]), not_after_ms=NEVER_MS),
            acl_token=None,
            **given,
        )
        raise_if_refused(self.world.attempt(command).answer)

    def start(self, name, *, is_ephemeral=True):
        hello = Hello(address="10.0.0.9", is_ephemeral=is_ephemeral)
        self._held[name] = self.leases.grant(name, hello, self._now())

    def stop(self, name, ending=None):
        self.leases.renew(self._held[name], self._now())
        self.leases.end(self._held.pop(name), ending)

    async def boot(self, name, *, is_ephemeral=True):
        """A machine with one service, which has a credential."""
        self.join(name)
        self.start(name, is_ephemeral=is_ephemeral)
        await asyncio.sleep(2)
        self.world.register(service("web", on=name), on=name)
        self.world.do(mint_credential(self._stamp(), f"dc1/{name}/web", digest(name)))

    def member(self, name):
        return self.world.state[MEMBERS].get((name,))

    def has(self, name):
        return (name,) in self.world.state[NODES]

    async def time_until_removed(self, name, step_s=1):
        """In seconds, or None if the node outlasts the time-out."""
        for step in range(4 * MINUTE):
            if not self.has(name):
                return step * step_s
            await asyncio.sleep(step_s)
        return None


@pytest.fixture
async def site() -> AsyncIterator[LeaderAndFollower]:
    """It has run for a minute, with the ephemeral node vm-1 and the ordinary node vm-steady."""
    site, tasks = LeaderAndFollower(), Tasks()
    tasks.spawn(site.leader.run(), "leader")
    tasks.spawn(site.leader.probe_silent_nodes(), "probes")
    tasks.spawn(site.follower.run(), "follower")
    await site.boot("vm-1")
    await site.boot("vm-steady", is_ephemeral=False)
    await asyncio.sleep(MINUTE)
    yield site
    await tasks.close()


async def test_dead_node_is_removed_after_three_minutes_and_an_ordinary_one_stays(site):
    site.stop("vm-1")
    site.stop("vm-steady")
    assert 180 <= await site.time_until_removed("vm-1") <= 186
    assert ("dc1/vm-1/web",) not in site.world.state[CREDENTIALS]
    assert await site.time_until_removed("vm-steady") is None
    with pytest.raises(Conflict, match="joined already"):
        site.join("vm-steady")


async def test_node_leaves_at_a_shutdown_and_returns_after_the_reboot(site):
    site.stop("vm-1", LEAVING)
    assert 14 <= await site.time_until_removed("vm-1") <= 16
    assert get_suspended(site.world.state, "dc1/vm-1/web", digest("vm-1"))
    await asyncio.sleep(20)
    site.world.register(service("web", on="vm-1"), on="vm-1")  # its services may be faster than its lease
    await asyncio.sleep(3)
    site.start("vm-1")
    assert await site.time_until_removed("vm-1") is None
    assert ("vm-1", "web") in site.world.state[SERVICES]
    assert (site.member("vm-1").is_dead, site.member("vm-1").silent_ms) == (False, 0)


async def test_node_leaves_once_its_last_sidecar_has_drained(site):
    site.sidecars.add("vm-1")
    site.stop("vm-1", LEAVING)
    await asyncio.sleep(45)
    site.sidecars.clear()
    assert 9 <= await site.time_until_removed("vm-1") <= 12


async def test_restart_of_the_agent_writes_nothing_and_is_forgotten(site):
    before = site.world.state.index
    site.stop("vm-1", LEAVING)
    await asyncio.sleep(12)
    site.start("vm-1")
    await asyncio.sleep(MINUTE)
    assert site.world.state.index == before
    site.stop("vm-1")
    assert await site.time_until_removed("vm-1") >= 180


@pytest.mark.invariant("liveness")
@pytest.mark.parametrize("ending", [None, LEAVING], ids=["killed", "stopped"])
async def test_node_with_a_live_sidecar_keeps_its_place_and_name(site, ending):
    site.sidecars.add("vm-1")
    site.stop("vm-1", ending)
    assert await site.time_until_removed("vm-1") is None
    with pytest.raises(Conflict):
        site.join("vm-1")
    site.sidecars.clear()
    assert 179 <= await site.time_until_removed("vm-1") <= 182


@pytest.mark.invariant("liveness")
async def test_node_whose_envoy_answers_keeps_its_place_and_name(site):
    site.envoys.add("vm-1")
    site.stop("vm-1")
    assert await site.time_until_removed("vm-1") is None
    with pytest.raises(Conflict):
        site.join("vm-1")
    site.envoys.clear()
    assert 165 <= await site.time_until_removed("vm-1") <= 182


async def test_leader_probes_no_ordinary_node_and_none_whose_sidecar_it_sees(site):
    site.sidecars.add("vm-1")
    site.stop("vm-1")
    site.stop("vm-steady")
    await asyncio.sleep(MINUTE)
    assert site.probed == []


async def test_sidecar_that_returns_protects_the_name_again(site):
    site.stop("vm-1")
    await asyncio.sleep(MINUTE)
    assert site.member("vm-1").is_dead
    site.sidecars.add("vm-1")
    await asyncio.sleep(2)
    with pytest.raises(Conflict):
        site.join("vm-1")


async def test_only_its_own_token_replaces_a_dead_node_and_inherits_nothing(site):
    site.stop("vm-1")
    await asyncio.sleep(30)
    with pytest.raises(Conflict):
        site.join("vm-1")
    await asyncio.sleep(6)
    with pytest.raises(Conflict):
        site.join("vm-1", OTHER_GROUP)
    site.join("vm-1", is_ephemeral=True)
    assert not site.has("vm-1")
    assert ("dc1/vm-1/web",) not in site.world.state[CREDENTIALS]
    await asyncio.sleep(20)  # the predecessor's silence does not count against it
    with pytest.raises(Conflict):
        site.join("vm-1")


async def test_name_of_a_removed_node_is_free_for_any_token_but_its_credentials_are_not(site):
    site.stop("vm-1", LEAVING)
    await site.time_until_removed("vm-1")
    site.join("vm-1", OTHER_GROUP)
    assert get_suspended(site.world.state, "dc1/vm-1/web", digest("vm-1")) is None


async def test_shutdown_does_not_count_against_a_successor_that_joins_at_once(site):
    site.stop("vm-1", LEAVING)
    await site.time_until_removed("vm-1", step_s=0.125)
    site.join("vm-1", is_ephemeral=True)
    await asyncio.sleep(5)
    assert not site.member("vm-1").is_dead


async def test_returning_original_cannot_displace_its_successor_even_during_a_reboot(site):
    site.stop("vm-1")
    await asyncio.sleep(MINUTE)
    await site.boot("vm-1")
    site.stop("vm-1", LEAVING)
    for _ in range(2):
        with pytest.raises(Conflict, match="joined already"):
            site.join("vm-1", returning=Returning(is_certified=True))
        await site.time_until_removed("vm-1")


async def test_machine_that_dies_before_its_first_lease_frees_its_name(site):
    site.join("vm-2", is_ephemeral=True)
    first = site.member("vm-2")
    with pytest.raises(Conflict, match="joined already"):
        site.join("vm-2")
    await asyncio.sleep(40)
    site.join("vm-2")
    assert site.member("vm-2").joined_ms > first.joined_ms


async def test_new_leader_counts_only_the_silence_that_it_has_seen(site):
    site.stop("vm-1")
    await asyncio.sleep(170)
    site.term += 1
    assert 180 <= await site.time_until_removed("vm-1") <= 195


@pytest.mark.invariant("liveness")
async def test_stall_of_the_leader_does_not_count_towards_a_nodes_removal(site):
    site.stop("vm-1")
    await asyncio.sleep(10)
    for _ in range(4 * MINUTE):
        site.lost_s += 0.9
        await asyncio.sleep(1)
    assert site.has("vm-1")


@pytest.mark.invariant("liveness")
@pytest.mark.parametrize("ending", [None, LEAVING], ids=["killed", "stopped"])
async def test_node_stays_while_the_server_of_its_sidecars_does_not_report(site, ending):
    site.stop("vm-1", ending)
    await asyncio.sleep(2)
    site.can_report = False
    assert await site.time_until_removed("vm-1") is None
    assert not site.member("vm-1").is_dead
    site.can_report = True
    assert await site.time_until_removed("vm-1") >= 30


async def test_servers_that_hear_nobody_remove_nobody_but_admit_a_replacement(site):
    await site.boot("vm-2")
    for name in "vm-1", "vm-2", "vm-steady":
        site.stop(name)
    assert await site.time_until_removed("vm-1") is None
    await site.boot("vm-2")
    assert 175 <= await site.time_until_removed("vm-1") <= 182


async def test_silent_node_stays_for_an_hour_after_a_restore(site, monkeypatch):
    lineage = Lineage("domain", "branch", int((site.wall() - 56 * MINUTE) * 1000))
    monkeypatch.setattr(agents, "lineage_of", lambda _: lineage)
    site.stop("vm-1")
    assert await site.time_until_removed("vm-1") is None
    assert 175 <= await site.time_until_removed("vm-1") <= 182


async def test_credential_of_an_ordinary_node_is_suspended(site):
    site.leader._agent_timeouts = replace(DEFAULT_TIMEOUTS, gone_after_s=10)
    site.stop("vm-steady")
    assert await site.time_until_removed("vm-steady")
    assert get_suspended(site.world.state, "dc1/vm-steady/web", digest("vm-steady"))


async def test_agent_that_restarts_without_the_flag_is_an_ordinary_one(site):
    site.stop("vm-1", LEAVING)
    site.start("vm-1", is_ephemeral=False)
    await asyncio.sleep(2)
    site.stop("vm-1", Ending())
    assert await site.time_until_removed("vm-1") is None
