"""A cluster of the previous release is upgraded, peered, restarted, restored, cloned and rebuilt.

The steps build on each other. `pytest -s` shows the refusals and the measured times.
"""

from pathlib import Path

import pytest

from tests.e2e.peering.callers import calling
from tests.e2e.peering.clusters_on_hosts import (
    WITHIN_S,
    ClusterOnHosts,
    NewCluster,
    each,
    invite,
    sites,
    wait,
    when_agreed,
)
from tests.support.forking import WEFT
from tests.support.machines.hosts import Host
from tests.support.real_processes.released import released_weft


def start(site: ClusterOnHosts) -> None:
    site.start_servers()
    site.start_agents()
    site.start_services(1, ["local", "across"] if site.weft == WEFT else ["local"])


def restart(site: ClusterOnHosts, name: str) -> None:
    """As this version."""
    unit = site.units[name]
    assert unit.end("TERM") == 0
    unit.program = WEFT
    unit.start()
    site.when_servers_serve()


def followers_first(site: ClusterOnHosts) -> list[Host]:
    leader = site.leader()
    return sorted(site.servers, key=lambda host: host is leader)


def upgrade_and_peer(east: ClusterOnHosts, west: ClusterOnHosts) -> None:
    accept = invite(west, east)
    for host in followers_first(east):
        restart(east, host.name)
    each(lambda host: restart(east, f"{host.name}-agent"), (*east.vms, *east.gateways))
    east.weft = WEFT
    wait(lambda: east.api("GET", "/v1/agent/self", at=east.gateways[0]), "the gateway's agent is back")
    east.export()
    west.export()
    east.type(accept)
    each(ClusterOnHosts.start_gateways, (east, west))
    each(ClusterOnHosts.when_healthy, (east, west))
    when_agreed(east, west)


def replace_sidecars(east: ClusterOnHosts) -> None:
    east.put("/v1/agent/service/register", east.web(["local", "across"]), east.vms[0])
    for name in ("orders-1", "web"):
        unit = east.units[name]
        old, unit.program = unit.process, WEFT
        unit.start("--takeover")
        assert old is not None
        assert old.wait(WITHIN_S) == 0


def restart_servers(east: ClusterOnHosts, west: ClusterOnHosts) -> None:
    for number, hosts in enumerate(zip(followers_first(east), followers_first(west), strict=True)):
        each(lambda it: restart(it[0], it[1].name), zip((east, west), hosts, strict=True))
        east.mark(f"restart-{number}")
        west.mark(f"restart-{number}")
        print(f"a server of each side restarted: agreed in {when_agreed(east, west):.1f} s")


def restore(site: ClusterOnHosts, other: ClusterOnHosts) -> None:
    site.mark("saved")
    site.type("weft snapshot save backup.snap")
    site.mark("lost")
    other.mark("kept")
    when_agreed(site, other)
    site.type("weft snapshot restore backup.snap")
    print(f"{site.name} restored: agreed in {when_agreed(site, other):.1f} s")
    assert imported_mark(other) == f"{site.name}-saved"
    assert imported_mark(site) == f"{other.name}-kept"


def imported_mark(site: ClusterOnHosts) -> str:
    (row,) = wait(lambda: site.api("GET", f"/v1/health/service/marker?peer={site.peer}"), "the marker")
    return str(row["Service"]["Tags"][0])


def refuse_clone(new: NewCluster, east: ClusterOnHosts, west: ClusterOnHosts) -> ClusterOnHosts:
    clone = new("clone", "west", (1, 0, 0))
    clone.keys = east.keys
    clone.start_servers()
    clone.put("/v1/snapshot", wait(lambda: east.api("GET", "/v1/snapshot"), "a snapshot"))
    clone.mark("cloned")
    wait(lambda: "copy" in clone.peering()["Link"]["LastError"], "the clone learns what it is")
    print(f"the clone says: {clone.peering()['Link']['LastError']}")
    assert clone.peering()["State"] == "FAILING"
    east.mark("original")
    when_agreed(east, west)
    assert imported_mark(west) == "east-original"
    return clone


@pytest.mark.long
def test_peered_traffic_survives_cluster_upgrade_restart_restore_and_clone(tmp_path: Path) -> None:
    with sites(tmp_path) as new:
        east, west = new("east", "west", (3, 1, 1)), new("west", "east", (3, 1, 1))
        east.weft = released_weft(tmp_path)
        each(start, (east, west))
        with calling(east, "local", east) as local:
            upgrade_and_peer(east, west)
            local.served_by(east)  # by released sidecars, in a peered cluster
            replace_sidecars(east)
            with calling(east, "across", west) as outward, calling(west, "across", east) as inward:
                restart_servers(east, west)
                restore(east, west)
                restore(west, east)
                clone = refuse_clone(new, east, west)
        assert (local.failed, outward.failed, inward.failed) == ([], [], [])

        for host in east.hosts:
            host.power_off()
        clone.type(invite(west, clone))  # the operator makes the copy the successor
        when_agreed(clone, west)
        assert imported_mark(west) == "clone-cloned"
