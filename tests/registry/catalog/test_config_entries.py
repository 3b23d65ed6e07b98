"""Config entries in the log: compared, judged again when they are applied, watched narrowly."""

from typing import Any

import pytest

from registry.catalog import snapshot
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.tables.config_entries import (
    CONFIG_ENTRIES,
    read_config_entry,
    watch_config_entry,
    watch_config_kind,
)
from registry.catalog.tables.intentions import (
    INTENTION_DEFAULTS,
    delete_intention,
    read_intention,
    set_intention,
)
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.errors import Conflict, ImpossibleChain, InvalidCommand
from registry.intentions.entry import read_entry as intentions_of
from registry.intentions.match import match_destination
from tests.support.control_plane.catalog import MemoryCatalog, intention, stamp


def _put(world: MemoryCatalog, cas: int | None = None, **entry: Any) -> frozenset[Any]:
    return world.do(set_config_entry(stamp(), encode_entry(entry_from_json(entry)), cas))


def _resolver(world: MemoryCatalog, *subsets: str) -> frozenset[Any]:
    return _put(world, Kind="service-resolver", Name="a", Subsets={it: {} for it in subsets})


ONLY_V1 = [{"Weight": 100, "ServiceSubset": "v1"}]
SPLIT: dict[str, Any] = {"Kind": "service-splitter", "Name": "a", "Splits": ONLY_V1}


def test_racing_writes_that_break_discovery_chain_are_rejected_by_fsm() -> None:
    """Both commands were fine when they were proposed."""
    world = MemoryCatalog.set_up()
    _resolver(world, "v1")
    _put(world, **SPLIT)
    before = world.state[CONFIG_ENTRIES]
    with pytest.raises(ImpossibleChain, match='does not have a subset named "v1"'):
        _resolver(world, "v2")
    with pytest.raises(ImpossibleChain):
        world.do(delete_config_entry(stamp(), "service-resolver", "a"))
    assert world.state[CONFIG_ENTRIES] is before


def test_change_wakes_watchers_of_entry_and_kind() -> None:
    world = MemoryCatalog.set_up()
    touched = _resolver(world, "v1")
    assert touched == {watch_config_kind("service-resolver"), watch_config_entry("service-resolver", "a")}
    assert _resolver(world, "v1") == frozenset()  # says the same
    done = world.do(delete_config_entry(stamp(), "service-resolver", "a"))
    assert done == touched
    assert world.do(delete_config_entry(stamp(), "service-resolver", "a")) == frozenset()


def test_config_entry_cas_is_checked_by_fsm() -> None:
    world = MemoryCatalog.set_up()
    _put(world, 0, Kind="mesh")
    with pytest.raises(Conflict):
        _put(world, 0, Kind="mesh")
    index = read_config_entry(world.state, "mesh", "mesh").index
    with pytest.raises(Conflict):
        world.do(delete_config_entry(stamp(), "mesh", "mesh", index + 1))
    world.do(delete_config_entry(stamp(), "mesh", "mesh", index))


def test_rewriting_identical_intention_keeps_its_row() -> None:
    world = MemoryCatalog.set_up()
    world.do(set_intention(stamp(), intention("web", "a")))
    row = read_intention(world.state, "web", "a").rows
    entry: dict[str, Any] = {"Kind": "service-intentions", "Name": "a", "Meta": {"k": "v"}}
    _put(world, **entry, Sources=[{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}])
    assert read_intention(world.state, "web", "a").rows is row
    assert [it.source for it in match_destination(world.state, "a").rows] == ["web", "*"]
    seen = intentions_of(world.state, "a").rows
    assert seen and seen.entry.meta == {"k": "v"}
    for source in ("web", "*"):
        world.do(delete_intention(stamp(), source, "a"))
    assert intentions_of(world.state, "a").rows is None
    assert len(world.state[INTENTION_DEFAULTS]) == 0


def test_intention_ids_are_deterministic() -> None:
    logs = []
    source = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}
    for _ in range(2):
        world = MemoryCatalog.set_up()
        _put(world, Kind="service-intentions", Name="a", Sources=[source])
        logs.append(read_intention(world.state, "web", "a").rows)
    assert logs[0] == logs[1]


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"{", b'{"Name":"mesh","Kind":"mesh"}', b'{"Kind":"mesh","Name":"x"}']
)
def test_non_canonical_entry_is_rejected(body: bytes) -> None:
    with pytest.raises(InvalidCommand):
        MemoryCatalog.set_up().do(set_config_entry(stamp(), body))


def test_entries_survive_a_snapshot() -> None:
    world = MemoryCatalog.set_up()
    _resolver(world, "v1")
    _put(world, **SPLIT)
    restored = snapshot.decode(snapshot.encode(world.state))
    assert list(restored[CONFIG_ENTRIES].items()) == list(world.state[CONFIG_ENTRIES].items())
