"""The examples of docs/reference/config-entries.md work as written, in its order."""

import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.config_entries.kinds import KINDS, encode_entry, entry_from_json
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tools.pages.config import EXAMPLES
from weft.formats.hcl import loads


def test_there_is_one_example_for_each_kind() -> None:
    assert {file.stem for file in EXAMPLES.iterdir()} == set(KINDS)


@pytest.mark.parametrize("times", [1, 2])
def test_example_config_entries_apply_in_documented_order(times: int) -> None:
    world = MemoryCatalog.set_up()
    for _ in range(times):
        for kind in KINDS:
            entry = entry_from_json(loads((EXAMPLES / f"{kind}.hcl").read_text()))
            assert entry.kind == kind
            world.do(set_config_entry(stamp(), encode_entry(entry)))
