"""What who runs the cluster changes: autopilot's rules, and the whole state."""

from dataclasses import replace

import pytest

from registry.catalog import snapshot
from registry.catalog.apply import apply_steps, raise_if_refused
from registry.catalog.cross_table.registrations import register
from registry.catalog.restore import digest_of, restore_part
from registry.catalog.snapshot import count_rows
from registry.catalog.state import WATCH_EVERYTHING, Cluster, WatchKey
from registry.catalog.tables.autopilot import AUTOPILOT, WATCH_AUTOPILOT, AutopilotConfig, configure_autopilot
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.nodes import WATCH_NODES
from registry.catalog.tables.restore_parts import RESTORE_PARTS
from registry.catalog.tables.services import SERVICES, WATCH_SERVICES, watch_service
from registry.errors import Conflict, InvalidCommand
from tests.support.control_plane.catalog import (
    CLUSTER,
    MemoryCatalog,
    node,
    root,
    service,
    set_roots,
    stamp,
)
from weft.pb.catalog.v1.command_pb2 import Command

ID, OTHER_ID = b"a" * 16, b"b" * 16


def restore(world: MemoryCatalog, records: list[bytes], parts: int = 3) -> frozenset[WatchKey]:
    size = -(-len(records) // parts)
    runs = [records[at : at + size] for at in range(0, len(records), size)]
    for number, run in enumerate(runs[:-1]):
        world.do(restore_part(stamp(), ID, number, run))
    return world.do(restore_part(stamp(), ID, len(runs) - 1, runs[-1], digest_of(records)))


def refused(world: MemoryCatalog, command: Command, kind: type[Exception], text: str) -> None:
    done = world.attempt(command)
    with pytest.raises(kind, match=text):
        raise_if_refused(done.answer)


def saved() -> tuple[MemoryCatalog, list[bytes]]:
    """A cluster with a service, and its snapshot."""
    world = MemoryCatalog.set_up()
    world.register(service("web"))
    world.do(set_roots(stamp(), [root()], 0))
    return world, list(snapshot.encode(world.state))


def test_restore_replaces_state_with_snapshot() -> None:
    world, records = saved()
    world.register(service("later"))
    restore(world, records)
    assert [row.id for row in world.state[SERVICES].values()] == ["web"]
    assert not len(world.state[RESTORE_PARTS])


def test_restore_wakes_all_watchers_and_advances_index() -> None:
    world, records = saved()
    before = world.state.index
    assert restore(world, records) == {WATCH_EVERYTHING}
    assert world.state.index > before
    for key in (WATCH_SERVICES, watch_service("web"), watch_service("absent"), WATCH_NODES):
        assert world.state.index_of(key) == world.state.index


def test_restore_advances_roots_epoch() -> None:
    """The roots' epoch is never one that was seen before, whatever the snapshot says."""
    world, records = saved()
    world.do(set_roots(stamp(), [root("r2")], 1))
    before = world.state.roots_epoch
    restore(world, records)
    assert world.state.roots_epoch > before


def test_restore_adopts_cluster_identity_of_snapshot() -> None:
    _, records = saved()
    world = MemoryCatalog()
    world.do(init_cluster(stamp(), replace(CLUSTER, id="2" * 8 + CLUSTER.id[8:], trust_domain="other.weft")))
    restore(world, records)
    assert world.state.cluster == CLUSTER


def test_in_progress_restore_survives_raft_snapshot() -> None:
    world, records = saved()
    world.do(restore_part(stamp(), ID, 0, records[:2]))
    world.state = snapshot.decode(snapshot.encode(world.state))
    world.do(restore_part(stamp(), ID, 1, records[2:], digest_of(records)))
    assert [row.id for row in world.state[SERVICES].values()] == ["web"]


def test_incomplete_snapshot_changes_nothing() -> None:
    world, records = saved()
    world.do(restore_part(stamp(), ID, 0, records[:2]))
    wrong = restore_part(stamp(), ID, 1, records[3:], digest_of(records))
    refused(world, wrong, InvalidCommand, "digest")
    refused(world, restore_part(stamp(), ID, 2, records[2:], digest_of(records)), Conflict, "another restore")
    refused(world, restore_part(stamp(), OTHER_ID, 1, records[2:]), Conflict, "another restore")
    refused(world, restore_part(stamp(), b"short", 0, records), InvalidCommand, "id: must have")
    nonsense = [b"\xff\xff nonsense"]
    refused(world, restore_part(stamp(), ID, 0, nonsense, digest_of(nonsense)), InvalidCommand, "decode")
    assert [row.id for row in world.state[SERVICES].values()] == ["web"]
    world.do(restore_part(stamp(), ID, 0, []))
    assert not len(world.state[RESTORE_PARTS])


def test_a_snapshot_of_another_datacenter_is_refused() -> None:
    other = MemoryCatalog()
    other.do(init_cluster(stamp(), Cluster(CLUSTER.id, "east", "east.weft")))
    records = list(snapshot.encode(other.state))
    refused(
        MemoryCatalog.set_up(),
        restore_part(stamp(), ID, 0, records, digest_of(records)),
        InvalidCommand,
        "is from east",
    )


def test_autopilot_configuration_supports_cas() -> None:
    world = MemoryCatalog.set_up()
    world.do(configure_autopilot(stamp(), AutopilotConfig(min_quorum=5)))
    row = world.state[AUTOPILOT]
    assert (row.min_quorum, row.indexes.modify) == (5, world.state.index)
    refused(world, configure_autopilot(stamp(), AutopilotConfig(), 1), Conflict, "changed at index")
    assert world.do(configure_autopilot(stamp(), AutopilotConfig(), row.indexes.modify)) == {WATCH_AUTOPILOT}
    assert snapshot.decode(snapshot.encode(world.state))[AUTOPILOT] == world.state[AUTOPILOT]


def test_autopilot_cas_zero_succeeds_only_once() -> None:
    world = MemoryCatalog.set_up()
    world.do(configure_autopilot(stamp(), AutopilotConfig(min_quorum=5), 0))
    second = configure_autopilot(stamp(), AutopilotConfig(min_quorum=1), 0)
    refused(world, second, Conflict, "was set at index")
    assert world.state[AUTOPILOT].min_quorum == 5


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        (AutopilotConfig(min_quorum=16), "MinQuorum"),
        (AutopilotConfig(max_trailing_logs=0), "MaxTrailingLogs"),
        (AutopilotConfig(last_contact_threshold_ms=0), "LastContactThreshold"),
        (AutopilotConfig(server_stabilization_ms=10**9), "ServerStabilizationTime"),
    ],
)
def test_out_of_range_autopilot_setting_is_rejected(settings: AutopilotConfig, name: str) -> None:
    refused(MemoryCatalog.set_up(), configure_autopilot(stamp(), settings), InvalidCommand, name)


def test_snapshot_rows_are_counted_by_table() -> None:
    world, records = saved()
    world.do(register(stamp(), node("n2")))
    found = count_rows(records)
    assert (found["node"], found["service"], found["root"]) == (1, 1, 1)


@pytest.mark.invariant("event-loop")
def test_snapshot_restore_is_applied_incrementally() -> None:
    """Each of them is a run of rows or so: servers have an election timer meanwhile."""
    world, _ = saved()
    for number in range(40):
        world.register(*(service(f"s{number}-{it}", "web") for it in range(20)))
    records = list(snapshot.encode(world.state))
    command = restore_part(stamp(), ID, 0, records, digest_of(records))
    steps = apply_steps(world.state, command, world.state.index + 1)
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as end:
            applied = end.value
            break
        count += 1
    assert count > len(records)
    assert list(applied.state[SERVICES].items()) == list(world.state[SERVICES].items())
