"""One table defines the feature levels."""

import re

import pytest
from registry.levels import FeatureLevel

from registry.config_entries.kinds import KINDS
from tests.support.sources import sources

NUMBERED_LEVEL = re.compile(
    r"""(?x)
      LEVEL\b(:[^=\n]+)?\ =\ (\w+\()?\d
    | \blevel\ ?=\ ?[1-9]
    | \b(new_command|all_servers_support)\([^,\n]+,\ \d
    | \b(has_level|FeatureLevel)\(\d
    | \bcommand\.version\ [<>=]+\ \d
    """
)
COMPRESSION = ("registry.api.http.compression", "registry.backup.archive")  # these have levels of gzip


def test_no_level_is_defined_outside_the_table():
    found = [
        f"{source.path}: {it[0]}"
        for source in sources("registry")
        for it in NUMBERED_LEVEL.finditer(source.text)
        if source.name not in COMPRESSION
    ]
    assert not found, "add a row to registry/levels.py, and use its name"
    assert all(isinstance(it.LEVEL, FeatureLevel) for it in KINDS.values())


@pytest.mark.parametrize(
    "line",
    [
        "NEW_LEVEL = 41",
        "LEVEL: ClassVar[int] = 41",
        "replace(spec, level=41)",
        "new_command(stamp, 41)",
        "draft.has_level(41)",
        "command.version = 41",
    ],
)
def test_numbered_level_is_found(line):
    assert NUMBERED_LEVEL.search(line)


def test_levels_are_in_order_without_gaps():
    assert list(FeatureLevel) == list(range(1, len(FeatureLevel) + 1))
