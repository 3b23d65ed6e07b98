"""An older server must never meet a kind that it does not know."""

import orjson
import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.config_entries.entry import Entry
from registry.config_entries.kinds import KINDS
from tests.support.control_plane.catalog import stamp

FIRST_KINDS = 12  # came with config entries themselves


@pytest.mark.parametrize("kind", KINDS)
def test_write_carries_feature_level_of_its_kind(kind: str) -> None:
    command = set_config_entry(stamp(), orjson.dumps({"Kind": kind}))
    assert command.version == KINDS[kind].LEVEL <= COMMAND_VERSION


def test_new_kinds_declare_their_feature_level() -> None:
    assert sum(kind.LEVEL == Entry.LEVEL for kind in KINDS.values()) == FIRST_KINDS, "set LEVEL in the class"
