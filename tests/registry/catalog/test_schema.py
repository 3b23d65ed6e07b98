"""What the tables declare is complete, and old logs give the states that the releases gave."""

import pytest

from registry.catalog import snapshot
from registry.catalog.schema import HANDLERS, TABLES
from tests.samples.logs import changes, comparable, log_names, read_log, read_sample, replay, sample_names
from weft.pb.catalog.v1.command_pb2 import Command


@pytest.fixture(params=sample_names("catalog*"))
def sample(request):
    """A log of commands, and its snapshots by index.

    52a8664 wrote `catalog`, db217b37 level 30, c371018b level 33, and bb4b59b5 level 41. A sample with a
    commit in its name has what that release refused or did differently, such as restores, and its snapshots.
    """
    return read_sample(request.param)


@pytest.fixture(scope="module")
def released_changes():
    return read_sample("states")


def test_each_kind_of_command_has_one_handler():
    kinds = [it.name for it in Command.DESCRIPTOR.oneofs_by_name["body"].fields]
    assert sorted([*(it.kind for it in HANDLERS), "expire", "restore", "settle_time"]) == sorted(kinds)


def test_table_names_and_positions_are_unique():
    assert len({it.place for it in TABLES}) == len({it.layout.table for it in TABLES}) == len(TABLES)


def test_replaying_released_log_reproduces_released_snapshots(sample):
    released = {index: comparable(records) for index, records in sample["snapshots"].items()}
    states = (state for state in replay(sample["log"]) if state.index in released)
    assert {state.index: comparable(snapshot.encode(state)) for state in states} == released


def test_released_snapshot_round_trips(sample):
    for records in sample["snapshots"].values():
        assert comparable(snapshot.encode(snapshot.decode(records))) == comparable(records)


@pytest.mark.parametrize("name", log_names())
def test_each_command_of_a_sample_log_gives_the_state_of_the_previous_release(name, released_changes):
    log = read_log(name)
    made = changes(log)
    assert made.keys() == released_changes[name].keys()
    for index, released in released_changes[name].items():
        command = Command.FromString(log[index - 1])
        assert made[index] == released, (
            f"{command.WhichOneof('body')} of version {command.version} at {index}"
        )
