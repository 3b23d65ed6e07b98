"""The arithmetic of heartbeats and counts, and what the outbox sends."""

import pytest

from registry.catalog.tables.peer_links import PeerLink
from registry.cluster.forward import _cap_blocking_wait
from registry.peering import limits
from registry.peering.admission import check_connection_count, digest
from registry.peering.errors import DiallerIsCopy, InviterIsCopy
from registry.peering.freshness import Freshness
from registry.peering.outbox import Outbox
from tests.support.control_plane.peering import export
from weft.pb.peering.v1.peering_pb2 import Ack, Inventory


@pytest.mark.invariant("clocks")
def test_import_freshness_ignores_clock_skew_but_counts_network_delay():
    ours, theirs = Freshness(100), Freshness(9000)
    theirs.on_heartbeat(ours.build_heartbeat(110, None, 0), 9010)
    assert theirs.fresh_at is None
    ours.on_heartbeat(theirs.build_heartbeat(9011, 0.25, 3), 150)
    assert (ours.fresh_at, ours.waiting) == (110.75, 3)


def test_heartbeats_that_do_not_echo_ours_do_not_prove_peer_is_alive():
    ours, theirs = Freshness(0), Freshness(0)
    theirs.on_heartbeat(ours.build_heartbeat(1, 0, 0), 1)
    for now in (2, 3, 4):
        ours.on_heartbeat(theirs.build_heartbeat(now, 0, 0), now + 0.04)
    assert ours.echo_received_at == 2.04
    assert [ours.coarse_round_trip_ms(stored) for stored in (0, 36, 90)] == [40, 36, 40]


def test_clone_detection_tolerates_unconfirmed_last_connection():
    link = PeerLink("east", "id", connections=5, confirmed=4)
    check_connection_count(link, 4)
    check_connection_count(link, 5)
    with pytest.raises(DiallerIsCopy):
        check_connection_count(link, 3)
    with pytest.raises(InviterIsCopy):
        check_connection_count(link, 6)


async def test_peer_update_sends_only_changes_and_removes_unexported_services(west):
    await west.register({"Name": "vault"})
    await export(west, "east", "a", "b")
    state = west.registry.log.view()
    first, _ = Outbox("east", Inventory(), 0).next_update(state, float)
    held = Inventory(services={"a": digest(first.services["a"]), "vault": b"?"}, trust=digest(first.trust))
    update, _ = Outbox("east", held, 0).next_update(state, float)
    assert (list(update.services), update.removed, update.HasField("trust")) == (["b"], ["vault"], False)


async def test_peer_updates_pause_when_too_many_are_unacknowledged(west, monkeypatch):
    monkeypatch.setattr(limits, "UPDATE_NAMES_MAX", 1)
    await export(west, "east", *(f"s{n}" for n in range(30)))
    outbox, sent = Outbox("east", Inventory(), 0), []
    while outbox.has_work:
        sent.append(outbox.next_update(west.registry.log.view(), float)[0])
    assert (len(sent), outbox.pending_count, outbox.lag_s(1)) == (16, 32, None)
    assert sent[0].HasField("trust")
    outbox.acknowledge(Ack())
    assert outbox.has_work


@pytest.mark.parametrize(
    ("query", "sent"),
    [
        ("pretty", "pretty"),
        ("index=3", "index=3&wait=25s"),
        ("wait=1m&index=3", "index=3&wait=25s"),
        ("index=3&wait=1s", "index=3&wait=1s"),
    ],
)
def test_follower_caps_wait_time_of_forwarded_blocking_query(query, sent):
    assert _cap_blocking_wait(f"/v1/peerings?{query}") == f"/v1/peerings?{sent}"
