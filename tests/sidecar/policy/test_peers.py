"""What resources say of other clusters, and the arithmetic of links and fail-over."""

import pytest

from sidecar.config.traffic import Address, Gateway, PeerDomain
from sidecar.policy.compile import compile_snapshot
from sidecar.policy.failover import OUTAGE_S, RETURN_S, Capacity, load_shares, pick_target
from sidecar.policy.peer_link import DirectPath, evaluate_silence
from tests.support.data_plane import resources as make
from weft.mesh_client.renewal import renewal_for_peers
from weft.protocol.peers import instance_sni

ORDERS = make.target_id("orders")
LONG_NAMED = instance_sni("west.weft", "dc1/n/" + "O" * 128)


def peered(sni: str = LONG_NAMED, peer: str = "west", port: int = 8443):
    upstream, bundle = make.upstream(bind_port=19001), make.bundle(trust_domain="west.weft")
    upstream.name, upstream.upstream.peer = "upstream/orders@west", peer
    bundle.bundle.peer, bundle.bundle.leaf_age_max_s = "west", 3600
    found = make.all_resources() | make.by_name(upstream, bundle)
    found[f"target/{ORDERS}"].target.peer = "west"
    endpoints = found[f"endpoints/{ORDERS}"].endpoints
    for healthy in (True, False):
        endpoints.gateways.add(address="gateway.example", port=port, healthy=healthy)
    for endpoint in endpoints.endpoints:
        endpoint.sni = sni
    return compile_snapshot(found, 1)


def test_peer_upstream_coexists_with_local_one_of_same_name() -> None:
    snapshot = peered()
    assert {it.name for it in snapshot.upstreams.values()} == {"orders", "orders@west"}
    assert snapshot.peers == {"west.weft": PeerDomain("west", 3600)}
    assert snapshot.targets[ORDERS].gateways == (Gateway(Address("gateway.example", 8443), True),)


@pytest.mark.invariant("isolation")
@pytest.mark.parametrize("sni", ["", "x" * 64, "a..b", ".a", "ä", "a\0", "a." * 127 + "a"])
def test_instance_with_invalid_sni_is_dropped(sni: str) -> None:
    snapshot = peered(sni)
    assert not snapshot.targets[ORDERS].instances and "SNI" in snapshot.problems[0]


@pytest.mark.parametrize("bad", [{"peer": "north"}, {"peer": ""}, {"peer": "a@b"}, {"port": 0}])
def test_inconsistent_peer_resources_are_reported(bad) -> None:
    assert peered(**bad).problems


@pytest.mark.parametrize(
    ("healths", "expected"),
    [
        ([1, 1], [1, 0]),
        ([0.5, 0.5, 1], [0.5, 0.25, 0.25]),
        ([0.5, 0.5], [2 / 3, 1 / 3]),
        ([0.1, 0], [1, 0]),
        ([0, 0], [0, 0]),
    ],
)
def test_load_spills_to_next_target_in_proportion_to_health(healths, expected) -> None:
    assert load_shares(healths) == pytest.approx(expected)
    chosen = [pick_target(healths, (n + 0.5) / 120) for n in range(120)]
    assert [chosen.count(n) / 120 for n in range(len(healths))] == pytest.approx(expected)


def test_deregistered_instances_count_toward_expected_capacity_until_timeout() -> None:
    capacity = Capacity()
    steps = (3, 0), (2, 100), (1, 101), (0, 102), (1, 5000), (2, 5001), (2, 5000 + RETURN_S)
    assert [capacity.health(n, n, now) for n, now in steps] == [1, 1, 1, 0, 1 / 3, 2 / 3, 1]


def test_earlier_scale_down_does_not_count_as_outage() -> None:
    capacity = Capacity()
    steps = (9, 0), (1, 1), (0, 2 + OUTAGE_S), (1, 3 + OUTAGE_S)
    assert [capacity.health(n, n, now) for n, now in steps] == [1, 1, 0, 1]


def test_keepalive_timeout_scales_with_rtt() -> None:
    def steps(round_trip_s: float, timeout_s: float) -> str:
        return " ".join(evaluate_silence(n, round_trip_s, timeout_s).name for n in range(1, 6))

    assert steps(0.1, 1) == "ASK REDIAL LEAVE LEAVE CLOSE"
    assert steps(0.1, 9) == "ASK REDIAL LEAVE LEAVE LEAVE"
    assert steps(0.8, 5) == "ASK WAIT WAIT REDIAL LEAVE"


def test_direct_connection_attempts_to_peer_back_off_exponentially() -> None:
    path = DirectPath()
    assert [now for now in range(1000) if path.claim_attempt(now)] == [0, 5, 15, 35, 75, 155, 315, 615, 915]


@pytest.mark.parametrize("now", [0, 2000, 3599])
def test_leaf_certificate_is_renewed_before_exceeding_peers_max_age(now: int) -> None:
    assert (
        max(now, 1200) <= renewal_for_peers(now, 0, 3600, 0) < renewal_for_peers(now, 0, 3600, 0.999) < 3600
    )
