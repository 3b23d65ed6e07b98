"""Canaries in the log: how they begin, that a move is both entries or neither, and who may end one."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.catalog import snapshot
from registry.catalog.cross_table.canaries import splitter_and_resolver, update_canary
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry, read_config_entry
from registry.config_entries.canary import ServiceCanary
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.errors import Conflict, ImpossibleChain, InvalidCommand
from registry.rollouts.canary import transition as moves
from registry.rollouts.canary.decide import Action, Decision
from registry.rollouts.canary.transition import Transition
from tests.support.control_plane.catalog import MemoryCatalog, stamp

KIND = ServiceCanary.KIND
NOW = 1_800_000_000_000
RESOLVER = {"Kind": "service-resolver", "Name": "a", "DefaultSubset": "v1", "Subsets": {"v1": {}, "v2": {}}}
CANARY: dict[str, Any] = {
    "Kind": KIND,
    "Name": "a",
    "ServiceSubset": "v2",
    "Steps": [5, 100],
    "Interval": "1m",
}
V1 = {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]}
ADVANCE, ROLL_BACK = Decision(Action.ADVANCE, "good"), Decision(Action.ROLL_BACK, "bad")


def put(world: MemoryCatalog, entry: dict[str, Any], time_ms: int = NOW) -> None:
    world.do(set_config_entry(stamp(time_ms), encode_entry(entry_from_json(entry))))


def started(*entries: dict[str, Any], **fields: Any) -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    for entry in (RESOLVER, *entries, CANARY | fields):
        put(world, entry)
    return world


def row(world: MemoryCatalog) -> ConfigEntry:
    found = read_config_entry(world.state, KIND, "a").rows
    assert found is not None
    return found


def canary(world: MemoryCatalog) -> ServiceCanary:
    found = row(world).entry
    assert isinstance(found, ServiceCanary)
    return found


def step(world: MemoryCatalog, decision: Decision) -> None:
    move = moves.apply_decision(canary(world), decision, NOW, moves.setting_of(world.state, "a"))
    assert move is not None
    do(world, move)


def do(
    world: MemoryCatalog, move: Transition, index: int | None = None, splitter_index: int | None = None
) -> None:
    known = canary(world).state.splitter_index
    world.do(
        update_canary(
            stamp(NOW),
            encode_entry(move.canary),
            row(world).indexes.modify if index is None else index,
            splitter=move.splitter,
            drop_splitter=move.drops,
            expected_splitter_index=known if splitter_index is None else splitter_index,
        )
    )


def weights(world: MemoryCatalog) -> dict[str, float] | None:
    splitter, _ = splitter_and_resolver(world.state, "a")
    return {split.subset: split.weight for split in splitter.splits} if splitter else None


def test_new_canary_starts_at_step_zero_without_splitter() -> None:
    world = started()
    state = canary(world).state
    assert (state.phase, state.step, state.splitter_index, state.before) == ("running", 0, 0, {})
    assert (state.since, state.history[0].event) == ("2027-01-15T08:00:00.000Z", "start")
    assert weights(world) is None


def test_client_supplied_status_is_ignored() -> None:
    world = started(Status={"Phase": "promoted", "Step": 2})
    assert (canary(world).state.phase, canary(world).state.step) == ("running", 0)
    step(world, ADVANCE)
    put(world, CANARY | {"MaxErrorPercent": 3, "Status": {"Phase": "promoted"}})
    assert (canary(world).state.step, canary(world).max_error_percent) == (1, 3.0)


def test_canary_cannot_start_on_already_split_traffic() -> None:
    divided = {**V1, "Splits": [{"Weight": 60, "ServiceSubset": "v1"}, {"Weight": 40}]}
    with pytest.raises(InvalidCommand, match="divides calls among v1, a"):
        started(divided)


def test_steps_update_splitter_and_rollback_restores_it() -> None:
    world = started(V1)
    before = read_config_entry(world.state, "service-splitter", "a").rows
    step(world, ADVANCE)
    assert weights(world) == {"v1": 95.0, "v2": 5.0}
    step(world, ADVANCE)
    assert weights(world) == {"v1": 0.0, "v2": 100.0}
    step(world, ROLL_BACK)
    after = read_config_entry(world.state, "service-splitter", "a").rows
    assert before and after and (after.body, after.entry) == (before.body, before.entry)
    state = canary(world).state
    assert (state.phase, state.history[-1].weight) == ("rolled-back", 0.0)
    assert [it.event for it in state.history] == ["start", "step", "step", "rolled-back"]


def test_abort_deletes_splitter_created_by_canary() -> None:
    world = started()
    step(world, ADVANCE)
    assert weights(world) == {"v1": 95.0, "v2": 5.0}
    do(world, moves.abort_canary(canary(world), "not today", NOW))
    assert weights(world) is None
    assert canary(world).state.history[-1].reason == "not today"


def test_promotion_leaves_splitter_at_final_weights() -> None:
    world = started(V1)
    do(world, moves.promote_canary(canary(world), "now", NOW, moves.setting_of(world.state, "a")))
    assert weights(world) == {"v1": 0.0, "v2": 100.0}
    assert canary(world).state.phase == "promoted"
    assert not canary(world).is_active


def test_step_conflicts_with_concurrent_splitter_edit() -> None:
    world = started(V1)
    step(world, ADVANCE)
    decided = moves.apply_decision(canary(world), ADVANCE, NOW, moves.setting_of(world.state, "a"))
    assert decided is not None
    put(world, CANARY | {"MinRequests": 7})
    before = world.state[CONFIG_ENTRIES]
    with pytest.raises(Conflict, match="service-canary/a was changed"):
        do(world, decided, index=1)
    put(world, V1)
    entries = world.state[CONFIG_ENTRIES]
    with pytest.raises(Conflict, match="service-splitter/a was changed"):
        do(world, decided)
    assert world.state[CONFIG_ENTRIES] is entries is not before


def test_step_that_would_break_discovery_chain_changes_nothing() -> None:
    """The resolver's subset may go while nothing leads to it yet."""
    world = started(V1)
    put(world, {**RESOLVER, "Subsets": {"v1": {}}})
    entries = world.state[CONFIG_ENTRIES]
    with pytest.raises(ImpossibleChain):
        step(world, ADVANCE)
    assert world.state[CONFIG_ENTRIES] is entries


def test_running_canary_cannot_be_deleted_or_retargeted() -> None:
    world = started(V1)
    with pytest.raises(InvalidCommand, match="weft canary abort a"):
        world.do(delete_config_entry(stamp(), KIND, "a"))
    for other in ({"ServiceSubset": "v1"}, {"Steps": [1, 2]}, {"StableSubset": "v1"}):
        with pytest.raises(InvalidCommand, match="weft canary abort a"):
            put(world, CANARY | other)
    do(world, moves.abort_canary(canary(world), "", NOW))
    put(world, CANARY | {"Steps": [1, 2]})
    assert canary(world).state.phase == "running"
    do(world, moves.abort_canary(canary(world), "", NOW))
    world.do(delete_config_entry(stamp(), KIND, "a"))


def test_operator_command_in_wrong_phase_is_rejected() -> None:
    world = started()
    with pytest.raises(Conflict, match="running, not paused"):
        moves.resume_canary(canary(world), "", NOW)
    do(world, moves.pause_canary(canary(world), "lunch", NOW))
    with pytest.raises(Conflict, match="paused, not running"):
        moves.pause_canary(canary(world), "", NOW)
    do(world, moves.resume_canary(canary(world), "", NOW))
    do(world, moves.abort_canary(canary(world), "", NOW))
    for late in (moves.abort_canary, moves.pause_canary, moves.resume_canary):
        with pytest.raises(Conflict):
            late(canary(world), "", NOW)
    with pytest.raises(Conflict, match="has ended: aborted"):
        moves.promote_canary(canary(world), "", NOW, moves.setting_of(world.state, "a"))


def test_history_keeps_newest_64_events() -> None:
    world = started()
    for _ in range(40):
        do(world, moves.pause_canary(canary(world), "", NOW))
        do(world, moves.resume_canary(canary(world), "", NOW))
    assert len(canary(world).state.history) == 64
    assert canary(world).state.history[-1].event == "resume"


@pytest.mark.invariant("determinism")
@pytest.mark.parametrize(
    "wrong",
    [
        {"body": b"{}"},
        {"body": encode_entry(entry_from_json(RESOLVER))},
        {"expected_index": 0},
        {"splitter": encode_entry(entry_from_json(V1 | {"Name": "b"}))},
        {"splitter": encode_entry(entry_from_json(RESOLVER))},
        {"splitter": b"["},
    ],
)
def test_invalid_canary_transition_is_rejected_without_halting(wrong: dict[str, Any]) -> None:
    world = started()
    good: dict[str, Any] = {"body": row(world).body, "expected_index": row(world).indexes.modify}
    entries = world.state[CONFIG_ENTRIES]
    with pytest.raises(InvalidCommand):
        world.do(update_canary(stamp(), **(good | wrong)))
    assert world.state[CONFIG_ENTRIES] is entries


def test_canary_survives_snapshot() -> None:
    world = started(V1)
    step(world, ADVANCE)
    restored = snapshot.decode(snapshot.encode(world.state))
    assert read_config_entry(restored, KIND, "a").rows == row(world)


OPERATIONS = (
    "advance",
    "finish",
    "roll back",
    "abort",
    "pause",
    "resume",
    "promote",
    "edit",
    "limits",
    "start",
)


class Story:
    """What a leader, operators and somebody who edits do to one canary, as far as each may."""

    def __init__(self) -> None:
        self.world = started(V1)
        self.written = dict(V1)  # the splitter as the last person wrote it

    def do(self, operation: str) -> None:
        try:
            self._do(operation)
        except InvalidCommand:  # not from where it stands now
            pass
        except Conflict:
            pass

    def _do(self, operation: str) -> None:
        world = self.world
        now = canary(world)
        if operation == "edit":
            side = "v2" if self.written["Splits"] == V1["Splits"] else "v1"
            self.written = {**V1, "Splits": [{"Weight": 100, "ServiceSubset": side}]}
            put(world, self.written)
        elif operation in ("limits", "start"):
            put(world, CANARY | {"MinRequests": 7})
        elif operation == "promote":
            do(world, moves.promote_canary(now, "", NOW, moves.setting_of(world.state, "a")))
        elif operation in ("abort", "pause", "resume"):
            act = {"abort": moves.abort_canary, "pause": moves.pause_canary, "resume": moves.resume_canary}[
                operation
            ]
            do(world, act(now, "", NOW))
        elif now.state.phase == "running":
            self._as_the_leader(operation, now)

    def _as_the_leader(self, operation: str, now: ServiceCanary) -> None:
        """Never past the last step, and to the end only from there."""
        left = len(now.steps) - now.state.step
        if (operation == "advance" and left) or (operation == "finish" and not left):
            step(self.world, Decision(Action.ADVANCE if left else Action.FINISH, "good"))
        elif operation == "roll back":
            step(self.world, ROLL_BACK)


@given(st.lists(st.sampled_from(OPERATIONS), max_size=30))
def test_splitter_always_reflects_latest_manual_edit_or_canary_step(operations: list[str]) -> None:
    """Between edits it is what the canary says, and as it was written once a canary was taken back."""
    story = Story()
    for operation in operations:
        story.do(operation)
        state, found = canary(story.world).state, weights(story.world)
        row_now = read_config_entry(story.world.state, "service-splitter", "a").rows
        assert row_now is not None and found is not None
        ours = row_now.indexes.modify == state.splitter_index
        by_person = row_now.body == encode_entry(entry_from_json(story.written))
        assert ours or by_person, (operation, found)
        if ours and not by_person:
            assert found["v2"] == canary(story.world).weight
        if ours and state.phase in ("rolled-back", "aborted"):
            assert by_person, "it is as it was"
    restored = snapshot.decode(snapshot.encode(story.world.state))
    assert read_config_entry(restored, KIND, "a").rows == row(story.world)
