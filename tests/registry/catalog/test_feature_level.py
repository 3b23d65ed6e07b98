"""When a new kind of command may be proposed: pure, by the servers' own rows."""

import pytest
from registry.levels import FeatureLevel

from registry.catalog.apply import apply
from registry.catalog.cross_table.registrations import register
from registry.catalog.cross_table.txn import build_txn
from registry.catalog.feature_level import (
    COMMAND_VERSION_META,
    FIRST_LEVEL,
    ID_META,
    SERVER_SERVICE,
    check_command_level,
    feature_level,
)
from registry.catalog.state import State
from registry.catalog.tables.checks import Check, CheckDefinition, check_from_pb, check_to_pb
from registry.catalog.tables.services import Service
from registry.errors import InvalidCommand, RetryLater
from tests.support.control_plane.catalog import node, stamp
from weft.pb.catalog.v1 import txn_pb2
from weft.pb.catalog.v1.command_pb2 import Command


def told(**levels: str) -> State:
    """A catalog in which each server says its level."""
    state = State()
    for name, level in levels.items():
        meta = {ID_META: name, COMMAND_VERSION_META: level} if level else {ID_META: name}
        row = Service(name, SERVER_SERVICE, SERVER_SERVICE, "dc1", meta=meta)
        state = apply(state, register(stamp(), node(name), [row]), state.index + 1).state
    return state


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    ("levels", "expected"),
    [
        ({"a": "5", "b": "4"}, 4),
        ({"a": "5", "b": "5"}, 5),
        ({"a": "5", "b": ""}, FIRST_LEVEL),
        ({"a": "5", "b": "much"}, FIRST_LEVEL),
        ({"a": "5"}, FIRST_LEVEL),  # b has not said anything yet
    ],
)
def test_feature_level_is_minimum_across_members(levels: dict[str, str], expected: int) -> None:
    assert feature_level(told(**levels), ["a", "b"]) == expected


def test_non_member_does_not_affect_feature_level() -> None:
    assert feature_level(told(a="5", b="4"), ["a"]) == 5


@pytest.mark.invariant("versions")
def test_command_above_cluster_feature_level_is_rejected() -> None:
    state = told(a="5", b="4")
    check_command_level(state, ["a", "b"], Command(version=4))
    with pytest.raises(InvalidCommand, match="but b supports only level 4: upgrade all servers"):
        check_command_level(state, ["a", "b"], Command(version=5))


def test_new_command_waits_until_joining_server_reports_its_feature_level() -> None:
    state = told(a="5")
    check_command_level(state, ["a", "b"], Command(version=FIRST_LEVEL))
    with pytest.raises(RetryLater, match="new server b: retry later"):
        check_command_level(state, ["a", "b"], Command(version=5))


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    "definition",
    [
        CheckDefinition(udp="a:1"),
        CheckDefinition(h2ping="a:1"),
        CheckDefinition(os_service="nginx"),
        CheckDefinition(args=("true",)),
        CheckDefinition(http="http://a/", output_bytes_max=1),
        CheckDefinition(http="http://a/", disable_redirects=True),
    ],
)
def test_check_with_new_fields_requires_higher_feature_level(
    definition: CheckDefinition,
) -> None:
    def levels(row: Check) -> tuple[int, int]:
        step = txn_pb2.TxnOp(check=check_to_pb(row))
        registered = register(stamp(), node("n1"), (), [row])
        return registered.version, build_txn(stamp(), txn_pb2.Txn(ops=[step])).version

    row = Check("n1", "c", "c", definition=definition)
    assert levels(row) == (FeatureLevel.CHECKS, FeatureLevel.CHECKS)
    assert levels(Check("n1", "c", "c", definition=CheckDefinition(tcp="a:1"))) == (1, FeatureLevel.TXN)
    assert check_from_pb(check_to_pb(row)) == row
