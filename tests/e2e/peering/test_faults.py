"""Two peered clusters of seven hosts each, under load: instances die, and random faults strike.

WEFT_PEERING_SEED chooses other rounds, and WEFT_PEERING_LEAF_TTL=10s the shortest leaves.
`pytest -s` shows the measured times.
"""

import contextlib
import os
import random
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.e2e.peering.callers import Load, calling
from tests.e2e.peering.clusters_on_hosts import (
    RETRIED,
    UPSTREAMS,
    ClusterOnHosts,
    each,
    invite,
    sites,
    wait,
    when_agreed,
)

SEED = int(os.environ.get("WEFT_PEERING_SEED", "1"))
# Leaves of 10 s expire, and calls fail, if a busy machine stalls the servers for 5 s.
LEAF_TTL = os.environ.get("WEFT_PEERING_LEAF_TTL", "60s")
ROUNDS = 10
AGREED_S = 30.0  # the aim is 5 s, on a machine that is not busy
ANSWERED_S = 30.0  # a call that is open on a cut link ends after about 6 s
Pair = tuple[ClusterOnHosts, ClusterOnHosts]


def start(site: ClusterOnHosts) -> None:
    site.start_servers()
    site.type(f"weft ca set-config --leaf-ttl {LEAF_TTL}")
    site.start_agents()
    site.start_gateways()
    site.start_services(3, UPSTREAMS)
    site.when_healthy()


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with sites(tmp_path_factory.mktemp("sites")) as new:
        east, west = new("east", "west", (3, 2, 2)), new("west", "east", (3, 2, 2))
        each(start, (east, west))
        east.type(invite(west, east))
        for site in (east, west):
            site.export()
            targets = [{"Service": "orders", "Peer": site.peer}, {"Service": "orders"}]
            site.entry("service-resolver", "abroad-first", Failover={"*": {"Targets": targets}})
            site.entry("service-intentions", "abroad-first", Sources=[{"Name": "web", "Action": "allow"}])
            site.retry("abroad-first")
        when_agreed(east, west)
        yield east, west


@pytest.mark.long
def test_failover_to_peer_is_error_free_and_failback_is_proportional(both: Pair) -> None:
    east, west = both
    east.entry("service-resolver", "orders", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    try:
        with calling(east, "local", east, RETRIED, callers=8, pause_s=0.02) as load:
            load.next(300)
            each(lambda name: east.units[name].end("KILL"), [it for it in east.units if "orders" in it])
            load.served_by(west, 300)
            wait(lambda: not east.api("GET", "/v1/health/service/orders?passing"), "all are critical")
            east.units["orders-1-app"].start()
            east.units["orders-1"].start()
            wait(lambda: any(call.said == "east" for call in load.next(30)), "one instance is back")
            share = statistics.mean(call.said == "east" for call in load.next(900))
            print(f"one of three instances gets {share:.1%} of the load")
            east.revive()
            load.served_by(east, 100)
    finally:
        east.revive()
        east.entry("service-resolver", "orders")
    assert load.failed == []
    assert 0.2 < share < 0.45


@dataclass(frozen=True)
class Blow:
    """What one site suffers in a round."""

    server: str | None
    gateways: list[str]
    loses_power: bool  # otherwise only the processes die, and their kernel closes the connections
    rotates: bool

    @classmethod
    def draw(cls, dice: random.Random) -> Blow:
        server = dice.choice(["leader", "leader", "follower", None])
        gateways = dice.sample(["gw1", "gw2"], dice.choice([0, 0, 1, 1, 1, 2]))
        return cls(server, gateways, dice.random() < 0.5, dice.random() < 0.7)


def strike(site: ClusterOnHosts, blow: Blow, repairs: contextlib.ExitStack) -> None:
    leader = site.leader()
    if blow.rotates and len(roots(site)) == 1:  # a rotation waits for the one before
        site.put("/v1/connect/ca/configuration?rotate", {})
        print(f"  {site.name} rotates its root")
    victims = list(blow.gateways)
    if blow.server:
        victims.append(next(it.name for it in site.servers if (it is leader) == (blow.server == "leader")))
    for name in victims:
        unit = site.units[name]
        if blow.loses_power:
            unit.host.power_off()
            repairs.callback(site.power_on, unit.host)
        else:
            unit.end("KILL")


def roots(site: ClusterOnHosts) -> dict[str, bool]:
    """Whether each root is the active one."""
    found = wait(lambda: site.api("GET", "/v1/connect/ca/roots"), f"{site.name} lists its roots")
    return {root["ID"]: root["Active"] for root in found["Roots"]}


def play(both: Pair, dice: random.Random, number: int) -> float:
    """One round. Returns the seconds from the healed link to agreement, while the dead are still dead."""
    east, west = both
    link, delay_s = dice.choice(["cut", "cut", "delayed", "whole"]), dice.uniform(0.02, 0.2)
    blows, hold_s = [Blow.draw(dice) for _ in both], dice.uniform(3, 11 if link == "cut" else 5)
    print(f"round {number} at {time.strftime('%X')}: link {link} for {hold_s:.1f} s, {blows}")
    with contextlib.ExitStack() as repairs:
        with east.router.delayed(delay_s) if link == "delayed" else contextlib.nullcontext():
            end = time.monotonic() + hold_s
            if link == "cut":
                east.router.cut()
            for site, blow in zip(both, blows, strict=True):
                strike(site, blow, repairs)
            each(lambda site: site.mark(str(number)), both)
            time.sleep(max(0, end - time.monotonic()))
        east.router.heal()
        agreed_s = when_agreed(east, west)
    each(ClusterOnHosts.revive, both)
    each(ClusterOnHosts.when_healthy, both)
    return agreed_s


@pytest.mark.long
def test_random_faults_fail_no_local_call_and_peers_reconverge(both: Pair) -> None:
    dice, agreed_s = random.Random(SEED), []
    each(ClusterOnHosts.when_healthy, both)
    first_roots = [roots(site) for site in both]
    local: list[Load] = []
    across: list[Load] = []
    failing_over: list[Load] = []
    with contextlib.ExitStack() as stack:
        for site, other in (both, both[::-1]):
            local.append(stack.enter_context(calling(site, "local", site)))
            across.append(stack.enter_context(calling(site, "across", other)))
            failing_over.append(stack.enter_context(calling(site, "abroad-first", other, RETRIED)))
        for number in range(1, ROUNDS + 1):
            agreed_s.append(play(both, dice, number))
            began = time.monotonic()
            for load, other in zip(across, both[::-1], strict=True):
                load.served_by(other)
            print(
                f"  agreed in {agreed_s[-1]:.1f} s; calls cross {time.monotonic() - began:.1f} s after the "
                f"restarts; failures so far {[len(it.failed) for it in (*local, *failing_over, *across)]}"
            )
    failures_s = [call.took_s for load in across for call in load.failed]
    print(
        f"seed {SEED}: agreed in {statistics.median(agreed_s):.1f} s, at most {max(agreed_s):.1f} s; "
        f"{len(failures_s)} calls across failed in {statistics.median(failures_s) * 1000:.0f} ms, "
        f"{sum(it > 1 for it in failures_s)} of them in over 1 s, at most {max(failures_s):.1f} s"
    )
    for site, before, home, abroad, either in zip(
        both, first_roots, local, across, failing_over, strict=True
    ):
        assert roots(site) != before
        assert [call for call in home.calls if call.said != site.name] == []
        assert either.failed == []
        assert {call.said for call in either.calls} == {"east", "west"}
        assert site.name not in {call.said for call in abroad.calls}, "an equal address is not the peer"
        assert [call for call in abroad.failed if call.status not in (502, 503, 504) or not call.said] == []
    assert max(failures_s) < ANSWERED_S
    assert max(agreed_s) < AGREED_S
