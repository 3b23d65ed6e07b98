"""Faults for programs that hold a lock. It stays when a server fails, and moves when its machine does."""

import contextlib
import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.proving.scene import Function, Scene
from tests.proving.scenes import cluster, losses

scene = Scene("holders", by_name=True)
moves_locks = scene.step("patroni", "vault", "lock", kept=True, until_whole=True)
SILENT_S = 35  # longer than a session of these programs lasts without a renewal
DEAD_S = 12  # longer than the leader takes to mark a node critical


@dataclass(frozen=True)
class Contest:
    """The two machines of a scene, which compete for one lock."""

    scene: Scene
    moved: Function = lambda mesh, new, since: None  # checks what follows when `new` has got the lock
    booted: Function = lambda mesh, host: None  # what the operator does after a boot

    def seen(self, mesh, host):
        from tests.proving import gauges

        (witness,) = (it for it in self.scene.clients if it.machine == host.name)
        return [it for it in gauges.log(mesh, witness) if it.kind in ("holds", "waits")]

    def holders(self, mesh):
        hosts = map(mesh.machine, self.scene.machines)
        return [it for it in hosts if [last.kind for last in self.seen(mesh, it)[-1:]] == ["holds"]]

    def holder_and_other(self, mesh):
        (holder,) = mesh.until(lambda: self.holders(mesh), f"a machine holds the lock of {self.scene.name}")
        (other,) = (mesh.machine(it) for it in self.scene.machines if it != holder.name)
        return holder, other

    def first(self, mesh, host, kind, since):
        """How long after `since` the machine first `holds` or `waits`."""
        what = f"{host.name} {kind}, in the scene {self.scene.name}"
        found = mesh.until(
            lambda: [it for it in self.seen(mesh, host) if it.at > since and it.kind == kind], what
        )
        return found[0].at - since


def side_by_side(function, contests):
    with ThreadPoolExecutor() as threads:
        list(threads.map(function, contests))


@scene.starts
def start(mesh):
    from tests.support.manual import guides

    mesh.front.write("dns.token", mesh.token("dns", guides.file("../reference/dns", "dns.hcl")))
    mesh.front.write("/etc/resolv.conf", "nameserver 127.0.0.53\n", 0o644)
    mesh.front.run("weft redirect names --dns-token-file dns.token")


def busiest(mesh):
    """The server to which most holders' agents are connected."""
    holders = [host for it in mesh.contests for host in it.holders(mesh)]
    peers = [host.run("ss --no-header --numeric --tcp state established dport :8501") for host in holders]
    users = Counter({it: sum(f"{it.address}:8501" in said for said in peers) for it in mesh.servers})
    ((server, count),) = users.most_common(1)
    mesh.tell(f"{server.name}, to which {count} of {len(holders)} holders' agents are connected")
    return server


def follower(mesh):
    """The busiest server, which first gives the leadership away."""
    server = busiest(mesh)
    if mesh.leader() is server:
        cluster.transfer_leader(mesh)
    return server


def leader(mesh):
    """The busiest server, which first gets the leadership."""
    server = busiest(mesh)
    if mesh.leader() is not server:
        peers = json.loads(mesh.get("/v1/operator/raft/configuration"))["Servers"]
        (its_id,) = (it["ID"] for it in peers if it["Node"] == server.name)
        mesh.weft(f"operator raft transfer-leader --id {its_id}")
        mesh.until(lambda: mesh.leader() is server, f"{server.name} leads")
    return server


def die(server):
    server.run("systemctl kill --signal=KILL weft-server && systemctl stop weft-server")
    time.sleep(DEAD_S)
    server.run("systemctl start weft-server")


def lose_power(server):
    server.power_off()
    time.sleep(SILENT_S)
    server.power_on()


@contextlib.contextmanager
def cut_off(*hosts):
    hosts[0].cut(*hosts[1:])
    try:
        yield
    finally:
        for host in hosts:
            host.heal()


@scene.step()
def follower_dies(mesh):
    die(follower(mesh))


@scene.step()
def leader_dies(mesh):
    die(leader(mesh))


@scene.step()
def follower_loses_power(mesh):
    lose_power(follower(mesh))


@scene.step()
def leader_loses_power(mesh):
    lose_power(leader(mesh))


@scene.step()
def follower_is_cut_off(mesh):
    with cut_off(follower(mesh)):
        time.sleep(SILENT_S)


@scene.step()
def leader_is_cut_off(mesh):
    with cut_off(leader(mesh)):
        time.sleep(SILENT_S)


@scene.step()
def dead_server_is_removed(mesh):
    """Its node leaves the catalog, and a new server takes its place."""
    server = busiest(mesh)
    server.empty_disk(mesh.tree)
    mesh.doctor_names(server.name)
    mesh.weft(f"operator raft remove-peer --address {server.address}:8300")
    mesh.until(lambda: f'"{server.name}"' not in mesh.get("/v1/catalog/nodes"), f"{server.name} is gone")
    time.sleep(DEAD_S)
    losses.rebuild(mesh, server, losses.server_token(mesh))


@moves_locks
def holders_lose_power(mesh):
    def take(contest):
        old, new = contest.holder_and_other(mesh)
        old.power_off()
        since = time.monotonic()
        try:
            taken_s = contest.first(mesh, new, "holds", since)
            mesh.tell(f"{contest.scene.name}: {new.name} takes over after {taken_s:.1f} s")
            contest.moved(mesh, new, since)
        finally:
            old.power_on()
        contest.booted(mesh, old)

    side_by_side(take, mesh.contests)


@moves_locks
def holders_are_cut_off(mesh):
    cut_holders_off(mesh)


@moves_locks
def holders_are_cut_off_with_a_server(mesh):
    """Their agents still reach that server, which has no leader."""
    cut_holders_off(mesh, busiest(mesh))


def cut_holders_off(mesh, *servers):
    def watch(contest):
        old, new = machines[contest.scene.name]
        taken_s = contest.first(mesh, new, "holds", since)
        contest.first(mesh, old, "waits", since)
        held_s = max(it.at for it in contest.seen(mesh, old) if it.kind == "holds") - since
        gives_up = f"{old.name} stops after {held_s:.1f} s"
        mesh.tell(f"{contest.scene.name}: {gives_up}, and {new.name} takes over after {taken_s:.1f} s")
        contest.moved(mesh, new, since)

    machines = {it.scene.name: it.holder_and_other(mesh) for it in mesh.contests}
    with cut_off(*servers, *(old for old, _ in machines.values())):
        since = time.monotonic()
        side_by_side(watch, mesh.contests)
