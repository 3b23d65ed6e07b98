"""What the tables declare is complete, and gives the bytes that the released version wrote."""

import lzma

import msgspec
import pytest

from registry.catalog import snapshot
from registry.catalog.apply import apply
from registry.catalog.cross_table.registrations import register
from registry.catalog.schema import HANDLERS, TABLES
from registry.catalog.state import State
from tests.support.control_plane.catalog import node, service, stamp
from tests.support.sources import PROJECT
from weft.pb.catalog.v1.command_pb2 import Command


@pytest.fixture(params=["catalog", *(f"catalog-level-{it}" for it in (23, *range(29, 46), 47, 48, 49))])
def sample(request):
    """A log of commands, and its snapshots by index.

    52a8664 wrote the first, db217b37 level 30, c371018b level 33, and bb4b59b5 level 41.
    """
    packed = (PROJECT / f"tests/samples/{request.param}.msgpack.xz").read_bytes()
    return msgspec.msgpack.decode(lzma.decompress(packed))


def test_each_kind_of_command_has_one_handler():
    kinds = [it.name for it in Command.DESCRIPTOR.oneofs_by_name["body"].fields]
    assert sorted([*(it.kind for it in HANDLERS), "expire", "restore", "settle_time"]) == sorted(kinds)


def test_table_names_and_positions_are_unique():
    assert len({it.place for it in TABLES}) == len({it.layout.table for it in TABLES}) == len(TABLES)


def test_replaying_released_log_reproduces_released_snapshots(sample):
    state, made = State(), {}
    for index, record in enumerate(sample["log"], 1):
        if record:  # Raft's own entries hold no command
            state = apply(state, Command.FromString(record), index).state
        if index in sample["snapshots"]:
            made[index] = list(snapshot.encode(state))
    assert made == sample["snapshots"]


def test_released_snapshot_round_trips(sample):
    for records in sample["snapshots"].values():
        assert list(snapshot.encode(snapshot.decode(records))) == records


def test_old_command_version_still_rejects_gateway_kind():
    command = register(stamp(), node(), [service("edge", "edge", kind="api-gateway")])
    assert apply(State(), command, 1).answer.message == ""
    command.version = 1
    assert (
        apply(State(), command, 1).answer.message == "Kind 'api-gateway': use 'connect-proxy' or leave it out"
    )
