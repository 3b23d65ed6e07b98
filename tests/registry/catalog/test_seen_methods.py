"""The table of seen gRPC methods."""

import pytest

from registry.catalog import snapshot
from registry.catalog.expiry import expire
from registry.catalog.tables import seen_calls
from registry.catalog.tables.seen_calls import SEEN_METHODS, record_calls
from registry.changes.methods.record import gets_only_grpc
from registry.config_entries.fields import DAY_MS
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from weft.pb.catalog.v1.change_pb2 import NoteCalls


def note(world, day, *methods, has_unnamed=False):
    pair = NoteCalls.Pair(source="job", destination="orders", methods=methods, has_unnamed=has_unnamed)
    world.do(record_calls(stamp(day * DAY_MS), [pair]))


def record(world):
    return [it.method for it in world.state[SEEN_METHODS].values()], gets_only_grpc(world.state, ["orders"])


def test_methods_and_gaps_survive_a_snapshot_and_expire_after_32_days():
    world = MemoryCatalog.set_up()
    note(world, 0, "a.B/Daily", "a.B/Once", has_unnamed=True)
    note(world, 1, "a.B/Daily")
    world.state = snapshot.decode(snapshot.encode(world.state))
    world.do(expire(stamp(int(31.9 * DAY_MS))))
    assert record(world) == (["a.B/Daily", "a.B/Once"], False)
    world.do(expire(stamp(int(32.1 * DAY_MS))))
    assert record(world) == (["a.B/Daily"], True)


@pytest.mark.parametrize("limit", ["METHODS_MAX", "METHODS_PER_DESTINATION_MAX", "METHODS_PER_PAIR_MAX"])
def test_method_past_a_limit_is_recorded_as_a_gap(monkeypatch, limit):
    monkeypatch.setattr(seen_calls, limit, 1)
    world = MemoryCatalog.set_up()
    for _ in range(2):
        note(world, 0, "a.B/First")
    assert record(world) == (["a.B/First"], True)
    note(world, 0, "a.B/Second")
    assert record(world) == (["a.B/First"], False)
