"""A canary while the registry's leader is lost: another server goes on with it, from what the log says."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster.upgrading import upgrade
from tests.e2e.versions import HOST, Version, application, calling
from tests.support.forking import WEFT
from tests.support.processes import Processes, free_port
from tests.support.real_processes.dev_mesh import in_thread
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import LoopbackServers, Server, running_servers
from tests.support.waiting import eventually, until
from weft.identity.credential import Credential

INTERVAL_S = 4.0


@dataclass
class Shop:
    cluster: LoopbackServers
    home: Server  # the node of all instances; it does not lead
    url: str
    v2: Version


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with running_shop(tmp_path, WEFT, WEFT) as running:
        yield running


@contextmanager
def running_shop(folder: Path, servers: tuple[str, ...], sidecars: tuple[str, ...]) -> Iterator[Shop]:
    """`servers` and `sidecars` are the commands of their releases."""
    with ExitStack() as stack:
        cluster = stack.enter_context(running_servers(folder, 3, servers))
        start = partial(sidecar, stack.enter_context(Processes(folder)), sidecars)
        home = cluster.followers()[0]
        port = free_port()
        apps = [stack.enter_context(application(Version(name))) for name in ("v1", "v2")]
        for number, app in enumerate(apps, 1):
            start(home, f"sale-{number}", "sale", app.port, {}, version=app.name)
        upstream = {"DestinationName": "sale", "LocalBindPort": port, "Config": {"protocol": "http"}}
        start(home, "shopper", "shopper", 1, {"Upstreams": [upstream]})
        intention = "/v1/connect/intentions/exact?source=shopper&destination=sale"
        home.ok("PUT", intention, {"Action": "allow"})
        subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
        resolver = {"Kind": "service-resolver", "Name": "sale", "DefaultSubset": "v1", "Subsets": subsets}
        home.ok("PUT", "/v1/config", resolver)
        yield Shop(cluster, home, f"http://{HOST}:{port}/", apps[1])


def sidecar(
    processes: Processes,
    weft: tuple[str, ...],
    home: Server,
    name: str,
    service: str,
    port: int,
    proxy: dict[str, Any],
    **meta: str,
) -> None:
    connect = {"SidecarService": {"Port": free_port(), "Checks": [], "Proxy": proxy}}
    definition = {
        "ID": name,
        "Name": service,
        "Address": HOST,
        "Port": port,
        "Meta": meta,
        "Connect": connect,
    }
    told = home.ok("PUT", "/v1/agent/service/register?credential", definition)
    path = home.folder / f"{name}.credential"
    Credential.from_json(json.dumps(told)).write(path)
    admin = f"{HOST}:{free_port()}"
    processes.start(name, [*weft, "sidecar", "--credential", str(path), "--admin-address", admin])


def canary(server: Server) -> Any:
    """None while nobody leads."""
    status, _, body = server.call("GET", "/v1/mesh/canaries")
    return json.loads(body)[0] if status == 200 else None


def phase(server: Server) -> str | None:
    """None while nobody leads."""
    found = canary(server)
    return found["Status"]["Phase"] if found else None


def history(server: Server) -> list[tuple[str, float, datetime]]:
    found = canary(server)
    lines = found["Status"]["History"] if found else []
    return [(it["Event"], it.get("Weight", 0), datetime.fromisoformat(it["Time"])) for it in lines]


def leader_elsewhere(shop: Shop) -> Server:
    """The sidecars' own server may have won an election while they started."""
    if shop.cluster.leader() is shop.home:
        shop.home.ok("POST", "/v1/operator/raft/transfer-leader")
    return eventually(lambda: (it := shop.cluster.leader()) is not shop.home and it, "another server leads")


async def test_canary_continues_after_leader_failover(shop: Shop) -> None:
    """It is promoted, and no step was shorter than its interval, whoever watched it."""
    home, killed = shop.home, leader_elsewhere(shop)
    entry = {
        "Kind": "service-canary",
        "Name": "sale",
        "ServiceSubset": "v2",
        "Steps": [20, 60, 100],
        "Interval": f"{INTERVAL_S:g}s",
        "MinRequests": 10,
        "Patience": "120s",
        "MaxP99": "10s",  # the machine's load varies, and an election adds to it
    }
    async with calling(shop.url) as calls:
        await until(lambda: calls.latest(40) == {"v1"}, "calls to v1")
        before = calls.failed  # while the sidecars started
        await in_thread(home.ok, "PUT", "/v1/config", entry)
        await until(lambda: "v2" in calls.latest(40), "calls to v2")
        known = await in_thread(history, home)
        killed.kill()
        leader = await in_thread(shop.cluster.leader)
        assert leader is not killed
        await until(lambda: calls.latest(40) == {"v2"}, "all calls go to v2")
        await in_thread(eventually, lambda: phase(home) == "promoted", "its end")
    assert calls.failed == before
    lines = await in_thread(history, leader)
    assert lines[: len(known)] == known
    assert [(event, weight) for event, weight, _ in lines] == [
        ("start", 0),
        ("step", 20),
        ("step", 60),
        ("step", 100),
        ("promoted", 100),
    ]
    times = [at for _, _, at in lines[1:]]
    watched = [(later - at).total_seconds() for at, later in pairwise(times)]
    assert min(watched) >= INTERVAL_S


async def test_failing_canary_is_rolled_back_after_leader_failover(shop: Shop) -> None:
    home, killed = shop.home, leader_elsewhere(shop)
    entry = {
        "Kind": "service-canary",
        "Name": "sale",
        "ServiceSubset": "v2",
        "Steps": [50, 100],
        "Interval": "1h",
    }
    async with calling(shop.url) as calls:
        await until(lambda: calls.latest(40) == {"v1"}, "calls to v1")
        await in_thread(home.ok, "PUT", "/v1/config", entry)
        await until(lambda: "v2" in calls.latest(40), "calls to v2")
        killed.kill()
        shop.v2.status = 500
        await in_thread(shop.cluster.leader)
        await in_thread(eventually, lambda: phase(home) == "rolled-back", "its end", 90)
        await until(lambda: calls.latest(60) == {"v1"}, "all calls go to v1 again")
    reason = (await in_thread(canary, home))["Status"]["History"][-1]["Reason"]
    assert "calls failed" in reason
    assert home.call("GET", "/v1/config/service-splitter/sale")[0] == 404


@pytest.mark.long
@pytest.mark.parametrize("is_leader_new", [True, False], ids=["to a new leader", "to an old leader"])
async def test_reports_of_the_other_release_roll_back_a_canary_in_an_upgrade(tmp_path, is_leader_new):
    """The sidecars and one follower have the release that the leader has not."""
    previous = released_weft(tmp_path)
    entry = {
        "Kind": "service-canary",
        "Name": "sale",
        "ServiceSubset": "v2",
        "Steps": [50, 100],
        "Interval": "1h",
    }
    with running_shop(tmp_path, previous, previous if is_leader_new else WEFT) as shop:
        home = shop.home
        others = [server for server in shop.cluster.servers if server is not home]
        async with calling(shop.url) as calls:
            await until(lambda: calls.latest(40) == {"v1"}, "calls to v1")
            before = calls.failed
            await in_thread(home.ok, "PUT", "/v1/config", entry)
            await until(lambda: "v2" in calls.latest(40), "calls to v2")
            for server in others if is_leader_new else [home]:
                await in_thread(upgrade, server)
                await in_thread(shop.cluster.when_ready)
            leader = await in_thread(leader_elsewhere, shop)
            assert (leader.weft == WEFT, calls.failed) == (is_leader_new, before)
            await in_thread(eventually, lambda: phase(home) == "running", "it goes on")
            shop.v2.status = 500
            await in_thread(eventually, lambda: phase(home) == "rolled-back", "its end", 90)
            await until(lambda: calls.latest(60) == {"v1"}, "all calls go to v1 again")
        assert "calls failed" in (await in_thread(canary, home))["Status"]["History"][-1]["Reason"]
