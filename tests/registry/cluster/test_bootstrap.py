"""How servers find each other, without sockets: who bootstraps, who joins, who is refused."""

import asyncio
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest

from registry.catalog.state import Cluster, State
from registry.cluster import second_cluster
from registry.cluster.bootstrap import Bootstrap
from registry.cluster.errors import BootstrapFailed, Removed, SecondCluster
from registry.cluster.rejoin import Rejoiner
from registry.cluster.second_cluster import SecondClusterGuard
from registry.errors import NotReady
from registry.raft.config import Member
from registry.replica.errors import Twin
from registry.replica.server_file import derive_cluster_id
from weft.pb.raft.v1 import raft_pb2 as pb
from weft.protocol.releases import too_old


@dataclass
class Fake:
    """A server among others, which are found by their address."""

    server_id: str
    world: dict[str, Fake]
    cluster_id: str = ""
    members: list[Member] = field(default_factory=list)
    leader: str = ""
    joined: list[str] = field(default_factory=list)
    reachable: bool = True
    admits_from: int = 0
    is_too_old: bool = False
    strangers: set[str] = field(default_factory=set)
    named: str = ""  # the id in the catalog; a restore changes it

    def __post_init__(self) -> None:
        self.world[self.address] = self

    @property
    def address(self) -> str:
        return f"{self.server_id}:8300"

    @property
    def initialised(self) -> bool:
        return bool(self.members)

    async def identify(self, address: str) -> pb.Identity:
        found = self.world.get(address)
        if found is None or not found.reachable:
            raise NotReady("nobody answers")
        return found.identity()

    def identity(self) -> pb.Identity:
        members = [pb.Member(id=it.id, address=it.address, voter=it.voter) for it in self.members]
        return pb.Identity(
            server_id=self.server_id,
            cluster_id=self.cluster_id,
            address=self.address,
            leader=self.leader,
            members=members,
            admits_from=self.admits_from,
            is_too_old=self.is_too_old,
        )

    def pop_foreign_callers(self) -> set[str]:
        found, self.strangers = self.strangers, set()
        return found

    def view(self) -> State:
        return State(cluster=Cluster(self.named or self.cluster_id, "dc1", "any.consul"))

    async def bootstrap(self, members: Sequence[Member]) -> None:
        self.members = sorted(members, key=lambda it: it.id)
        self.cluster_id = derive_cluster_id(it.id for it in members)

    async def join(self, address: str, name: str) -> None:
        self.joined.append(address)
        other = self.world[address]
        other.members.append(Member(self.server_id, self.address, voter=False))
        self.cluster_id, self.members = other.cluster_id, list(other.members)

    def locate(self, servers) -> None:
        """All addresses are right here."""

    async def check_for_twin(self, address: str) -> None:
        """There are none."""

    def peers_with_other_log(self) -> list:
        return []


def world(*names: str) -> list[Fake]:
    known: dict[str, Fake] = {}
    return [Fake(name, known) for name in names]


async def form(servers: Sequence[Fake], expect: int) -> None:
    addresses = [server.address for server in servers]
    async with asyncio.timeout(60):
        await asyncio.gather(*(Bootstrap(server, expect, addresses).run() for server in servers))


async def test_expected_servers_bootstrap_with_same_member_list() -> None:
    servers = world("a", "b", "c")
    await form(servers, 3)
    assert {server.cluster_id for server in servers} == {derive_cluster_id("abc")}
    assert all(not server.joined for server in servers)


async def test_single_server_bootstraps_immediately() -> None:
    (server,) = world("a")
    await Bootstrap(server, 1, ()).run()
    assert server.cluster_id == derive_cluster_id("a")


async def test_late_bootstrap_server_adopts_initial_voter_list_instead_of_joining() -> None:
    """The first ones have begun without waiting for it to notice: it is a voter, and must not join."""
    a, b, c = world("a", "b", "c")
    everyone = [Member(it.server_id, it.address) for it in (a, b, c)]
    await a.bootstrap(everyone)
    await Bootstrap(c, 3, (a.address, b.address)).run()
    assert c.cluster_id == a.cluster_id
    assert not c.joined


async def test_new_server_joins_existing_cluster() -> None:
    a, b, new = world("a", "b", "new")
    await form((a, b), 2)
    await Bootstrap(new, 3, (a.address, "nobody:8300", new.address)).run()
    assert new.joined == [a.address]


async def test_bootstrap_waits_for_expected_server_count() -> None:
    a, b, c = world("a", "b", "c")
    c.reachable = False
    waiting = asyncio.ensure_future(form((a, b), 3))
    await asyncio.sleep(60)
    assert not a.initialised
    c.reachable = True
    addresses = [it.address for it in (a, b, c)]
    await Bootstrap(c, 3, addresses).run()
    waiting.cancel()


async def test_more_servers_than_bootstrap_expect_is_an_error() -> None:
    with pytest.raises(BootstrapFailed, match="--bootstrap-expect is 2, but 3 new servers"):
        await form(world("a", "b", "c"), 2)


async def test_servers_from_one_image_with_an_id_are_told_so() -> None:
    (original,) = world("a")

    class Clone(Fake):
        address = "clone:8300"

    with pytest.raises(Twin, match="server a already runs at a:8300"):
        await Bootstrap(Clone("a", original.world), 3, (original.address,)).run()


async def test_missing_bootstrap_expect_and_join_addresses_is_an_error() -> None:
    (server,) = world("a")
    with pytest.raises(BootstrapFailed, match="pass --bootstrap-expect"):
        await Bootstrap(server, 0, ()).run()


async def test_join_addresses_of_two_clusters_are_an_error() -> None:
    a, b, new = world("a", "b", "new")
    for server in (a, b):
        await server.bootstrap([Member(server.server_id, server.address)])
    with pytest.raises(BootstrapFailed, match="servers of two clusters"):
        await Bootstrap(new, 0, (a.address, b.address)).run()


async def test_a_server_without_a_leader_learns_that_it_was_removed() -> None:
    a, b, gone = servers = world("a", "b", "gone")
    await form(servers, 3)
    a.members = b.members = [it for it in a.members if it.id != "gone"]
    a.leader = b.leader = a.address
    async with asyncio.timeout(60):
        with pytest.raises(Removed, match="was removed from its cluster"):
            await Rejoiner(gone, (), "").run()


async def test_leaderless_peers_cannot_declare_server_removed() -> None:
    """Their list may be one that never was committed."""
    a, gone = world("a", "gone")
    await form((a, gone), 2)
    a.members = [it for it in a.members if it.id != "gone"]
    asking = asyncio.ensure_future(Rejoiner(gone, (), "").run())
    await asyncio.sleep(60)
    assert not asking.done()
    asking.cancel()


async def test_server_fails_if_join_address_belongs_to_other_cluster() -> None:
    first, second = world("a", "b")
    for server in (first, second):
        await server.bootstrap([Member(server.server_id, server.address)])
    first.leader, second.leader = first.address, second.address
    with pytest.raises(
        BootstrapFailed, match=f"belongs to cluster {second.cluster_id}.*belongs to {first.cluster_id}: check"
    ):
        await asyncio.wait_for(Rejoiner(first, (second.address,), "").run(), 60)


async def keeps_running(work) -> bool:
    task = asyncio.ensure_future(work)
    await asyncio.sleep(60)
    if task.done():
        task.result()
    return task.cancel()


@pytest.mark.invariant("versions")
async def test_new_server_does_not_join_servers_that_are_too_old() -> None:
    old, new = world("old", "new")
    await form([old], 1)
    old.is_too_old = True
    with pytest.raises(BootstrapFailed, match=re.escape(too_old("the server at old:8300"))):
        await asyncio.wait_for(Bootstrap(new, 0, [old.address]).run(), 60)
    assert not new.joined


@pytest.mark.invariant("versions")
async def test_member_stops_only_if_a_server_that_is_too_old_leads() -> None:
    old, new = world("old", "new")
    await form((old, new), 2)
    old.is_too_old = True
    assert await keeps_running(Rejoiner(new, (), "").run())
    old.leader = old.address
    with pytest.raises(BootstrapFailed, match=re.escape(too_old("the server at old:8300"))):
        await asyncio.wait_for(Rejoiner(new, (), "").run(), 60)


async def founded_again() -> tuple[Fake, Fake]:
    """A new server that has founded a cluster, and an old one that calls it."""
    old, _, new = world("old", "lost", "new")
    await old.bootstrap([Member("old", old.address), Member("lost", new.address)])
    await new.bootstrap([Member("new", new.address)])
    new.leader, new.strangers = new.address, {old.address}
    return new, old


@pytest.mark.parametrize("how", ["asks", "is called"])
async def test_a_rebuilt_first_server_joins_its_old_cluster(how) -> None:
    b, c, new = world("b", "c", "new")
    await form((b, c), 2)
    listed = [b.address] if how == "asks" else [new.address]
    founding = asyncio.ensure_future(Bootstrap(new, 1, listed, has_old_keys=True).run())
    await asyncio.sleep(second_cluster.POLL_INTERVAL_S)
    if how == "is called":
        new.strangers = {b.address}
    await founding
    assert (new.cluster_id, new.joined) == (b.cluster_id, [b.address])


async def test_only_one_of_several_init_servers_bootstraps() -> None:
    servers = world("a", "b", "c")
    addresses = [it.address for it in servers]
    await asyncio.gather(*(Bootstrap(it, 1, addresses, has_old_keys=True).run() for it in servers))
    assert {it.cluster_id for it in servers} == {derive_cluster_id("a")}


async def test_new_server_prefers_cluster_with_leader_over_leaderless_old_server() -> None:
    founder, old = await founded_again()
    new = Fake("third", old.world)
    await Bootstrap(new, 0, (old.address, founder.address)).run()
    assert new.cluster_id == founder.cluster_id


async def test_surviving_server_keeps_running_when_new_cluster_reuses_peer_address() -> None:
    new, old = await founded_again()
    assert await keeps_running(Rejoiner(old, (new.address,), "").run())


async def test_returning_server_stops_if_cluster_was_recovered_without_it() -> None:
    survivor, lost = world("a", "b")
    await form((survivor, lost), 2)
    survivor.cluster_id = "recovered"
    with pytest.raises(BootstrapFailed, match="was recovered from that server"):
        await asyncio.wait_for(Rejoiner(lost, (), "").run(), 60)


async def test_duplicate_cluster_stays_stopped_while_original_is_reachable(tmp_path) -> None:
    new, old = await founded_again()
    with pytest.raises(SecondCluster, match=f"still runs at {old.address}.*move {tmp_path} aside"):
        await asyncio.wait_for(SecondClusterGuard(new, tmp_path).watch(), 60)
    with pytest.raises(SecondCluster):
        await SecondClusterGuard(new, tmp_path).check()
    old.reachable = False
    await SecondClusterGuard(new, tmp_path).check()


async def test_restored_cluster_stops_only_if_original_has_leader(tmp_path) -> None:
    new, old = await founded_again()
    new.named = "restored"
    assert await keeps_running(SecondClusterGuard(new, tmp_path).watch())
    new.strangers, old.leader = {old.address}, old.address
    with pytest.raises(SecondCluster, match="To keep the restored cluster, stop the old servers"):
        await asyncio.wait_for(SecondClusterGuard(new, tmp_path).watch(), 60)


async def test_restored_multi_server_cluster_keeps_running_when_original_returns(tmp_path) -> None:
    new, old = await founded_again()
    new.named, old.leader = "restored", old.address
    new.members.append(Member("second", "second:8300"))
    assert await keeps_running(SecondClusterGuard(new, tmp_path).watch())


async def test_recovered_cluster_keeps_running_when_lost_servers_return(tmp_path) -> None:
    new, old = await founded_again()
    new.cluster_id, old.leader = "recovered", old.address
    assert await keeps_running(SecondClusterGuard(new, tmp_path).watch())


async def test_join_file_from_before_rotation_cannot_join_or_bootstrap() -> None:
    old, new = world("old", "new")
    await form((old,), 1)
    old.admits_from = 2
    with pytest.raises(BootstrapFailed, match="weft join-token create --server"):
        await Bootstrap(new, 1, (old.address,), has_old_keys=True, generation=1).run()
    assert not new.initialised
    await Bootstrap(new, 1, (old.address,), has_old_keys=True, generation=2).run()
    assert new.cluster_id == old.cluster_id
