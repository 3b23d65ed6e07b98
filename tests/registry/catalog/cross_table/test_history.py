"""The history is bounded, and survives a snapshot."""

import pytest

from registry.catalog import snapshot
from registry.catalog.cross_table import history
from registry.catalog.cross_table.entry_sets import apply_entries
from registry.catalog.expiry import expire
from registry.catalog.tables.changes import CHANGES, HISTORY_HEAD, REVISIONS
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.seen_calls import SEEN_CALLS, record_calls
from registry.config_entries.fields import DAY_MS
from registry.errors import Conflict, InvalidCommand
from tests.support.control_plane.catalog import MemoryCatalog, intention, stamp
from weft.pb.catalog.v1.change_pb2 import ApplyEntries, Author, ChangeWatch, EntryWrite, NoteCalls


def do(world, command):
    history.add_author(command, Author())
    world.do(command)


def apply(world, name, **fields):
    body = b'{"Kind":"service-router","Name":"%s"}' % name.encode()
    writes = [EntryWrite(kind="service-router", name=name, body=body, owner="git")]
    do(
        world,
        apply_entries(
            stamp(), ApplyEntries(writes=writes, **{"since": world.state[HISTORY_HEAD].last} | fields)
        ),
    )


@pytest.mark.parametrize(("limit", "value"), [("CHANGES_MAX", 3), ("REVISIONS_MAX", 3), ("BYTES_MAX", 120)])
def test_oldest_changes_are_pruned_unless_under_rollback_watch(monkeypatch, limit, value):
    monkeypatch.setattr(history, limit, value)
    world = MemoryCatalog.set_up()
    apply(world, "a", watch=ChangeWatch(duration_ms=5000))
    for name in "bcdef":
        apply(world, name)
    state = snapshot.decode(snapshot.encode(world.state))
    assert list(snapshot.encode(state)) == list(snapshot.encode(world.state))
    assert [it.number for it in state[CHANGES].values()] == [1, 5, 6]
    assert state[HISTORY_HEAD].size == sum(it.size for it in state[REVISIONS].values())
    with pytest.raises(Conflict, match="does not reach change 3"):
        apply(world, "d", since=3)
    for name in "gh":
        apply(world, name, watch=ChangeWatch())
    with pytest.raises(InvalidCommand, match="too many changes are being watched"):
        apply(world, "i", watch=ChangeWatch())


def test_write_of_an_intention_is_recorded_only_with_an_author():
    world = MemoryCatalog.set_up()
    world.do(set_intention(stamp(), intention("jobs", "orders")))
    assert not len(world.state[CHANGES])
    do(world, set_intention(stamp(), intention("web", "orders")))
    assert len(world.state[CHANGES]) == 1


def test_recorded_caller_callee_pairs_expire_after_32_days():
    world = MemoryCatalog.set_up()
    world.do(record_calls(stamp(), [NoteCalls.Pair(source="job", destination="orders")]))
    world.state = snapshot.decode(snapshot.encode(world.state))
    for days, pairs in (31.9, 1), (32.1, 0):
        world.do(expire(stamp(int(days * DAY_MS))))
        assert len(world.state[SEEN_CALLS]) == pairs
