"""What a call may meet, what decides, and which watch keys say so."""

import pytest

from registry.catalog.tables.intentions import (
    WATCH_INTENTIONS,
    delete_intention,
    read_intention,
    set_intention,
)
from registry.errors import InvalidCommand
from registry.intentions.match import check, list_all, match_destination, match_source
from registry.intentions.precedence import precedence
from tests.support.control_plane.catalog import MemoryCatalog, intention, stamp

ALL = [("web", "db", True), ("*", "db", False), ("web", "*", False), ("*", "*", True), ("db", "web", True)]


@pytest.fixture
def world() -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    for row in ALL:
        world.do(set_intention(stamp(), intention(*row)))
    return world


def _pairs(read: object) -> list[str]:
    return [f"{row.source}-{row.destination}" for row in read.rows]  # type: ignore[attr-defined]


def test_match_lists_applicable_intentions_by_precedence(world: MemoryCatalog) -> None:
    assert _pairs(match_destination(world.state, "db")) == ["web-db", "*-db", "web-*", "*-*"]
    assert _pairs(match_destination(world.state, "other")) == ["web-*", "*-*"]
    assert _pairs(match_destination(world.state, "*")) == ["web-*", "*-*"]
    assert _pairs(match_source(world.state, "web")) == ["web-db", "*-db", "web-*", "*-*"]
    assert _pairs(match_source(world.state, "db")) == ["db-web", "*-db", "*-*"]
    assert _pairs(list_all(world.state)) == ["web-db", "db-web", "*-db", "web-*", "*-*"]


@pytest.mark.parametrize(
    ("source", "destination", "allowed", "decider"),
    [
        ("web", "db", True, 9),
        ("api", "db", False, 8),
        ("web", "api", False, 6),
        ("api", "cache", True, 5),
    ],
)
def test_matching_intention_with_highest_precedence_wins(
    world: MemoryCatalog, source: str, destination: str, allowed: bool, decider: int
) -> None:
    decision = check(world.state, source, destination, default_allow=not allowed).rows
    assert decision.allowed is allowed
    assert decision.intention
    assert precedence(decision.intention) == decider


def test_default_policy_applies_when_no_intention_matches() -> None:
    state = MemoryCatalog.set_up().state
    for default in (True, False):
        assert check(state, "a", "b", default_allow=default).rows == (default, None)


def test_intention_change_wakes_only_affected_watches(world: MemoryCatalog) -> None:
    before = {name: match_destination(world.state, name) for name in ("db", "web")}
    touched = world.do(set_intention(stamp(), intention("api", "db")))
    assert touched & set(before["db"].keys)
    assert not touched & set(before["web"].keys)
    assert match_destination(world.state, "web").index == before["web"].index
    assert match_destination(world.state, "db").index == world.state.index
    assert WATCH_INTENTIONS in touched
    wildcard = world.do(set_intention(stamp(), intention("api", "*")))
    assert wildcard & set(before["web"].keys)


def test_updated_intention_keeps_id_and_creation_time(world: MemoryCatalog) -> None:
    old = read_intention(world.state, "web", "db").rows
    done = world.attempt(set_intention(stamp(time_ms=5_000), intention("web", "db", allow=False)))
    new = read_intention(world.state, "web", "db").rows
    assert old and new
    assert (new.id, new.created_ms, new.indexes.create) == (old.id, old.created_ms, old.indexes.create)
    assert (new.allow, new.action, new.updated_ms) == (False, "deny", 5_000)
    assert done.answer.value == old.id


def test_delete_advances_index_and_is_idempotent(world: MemoryCatalog) -> None:
    delete = world.attempt(delete_intention(stamp(), "web", "db"))
    assert delete.answer.value == "deleted"
    assert read_intention(world.state, "web", "db").index == world.state.index
    again = world.attempt(delete_intention(stamp(), "web", "db"))
    assert (again.answer.code, again.answer.value, again.touched) == (0, "", frozenset())


def test_invalid_service_names_are_rejected(world: MemoryCatalog) -> None:
    for source, destination in (("", "db"), ("web", "a/b"), ("w*", "db"), ("web", "x" * 129)):
        with pytest.raises(InvalidCommand):
            world.do(set_intention(stamp(), intention(source, destination)))
