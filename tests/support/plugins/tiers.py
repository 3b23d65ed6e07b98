"""A pytest plugin that sorts tests into the tiers of CONTRIBUTING.md. Without `--tier`, all of them run."""

import random
from collections.abc import Collection
from itertools import groupby
from pathlib import Path

import pytest

from tests.support.sources import PROJECT

SYSTEM_FOLDERS = tuple(f"tests/{it}/" for it in ("e2e", "ui", "states"))
HEAVY = tuple(
    f"tests/{it}"
    for it in (
        "e2e/containers/",
        "e2e/data_planes/",
        "e2e/peering/",
        "e2e/test_automation.py",
        "e2e/test_demo_clusters.py",
        "e2e/test_package.py",
        "e2e/test_recovery_pages.py",
        "proving/",
        "states/",
    )
)


def long_except(cases: Collection[object], *kept: object) -> list[object]:
    """Parameters of a test. Those that are not `kept` in its own tier are in the long one."""
    assert set(kept) <= set(cases)
    return [pytest.param(it, marks=() if it in kept else pytest.mark.long) for it in cases]


def first_seeds(kept: int, *, of: int) -> list[object]:
    return long_except(range(of), *range(kept))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=("quick", "system", "long"), help="may be repeated")
    parser.addoption("--shuffle", type=int, metavar="SEED", help="run files and their tests in random order")


def tier_of(item: pytest.Item) -> str:
    marks = {it.name for it in item.iter_markers()}
    if "long" in marks:
        return "long"
    return "system" if marks & {"system", "peer"} or item.nodeid.startswith(SYSTEM_FOLDERS) else "quick"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Saves the quick tier the imports."""
    is_system = any(collection_path == PROJECT / it for it in SYSTEM_FOLDERS)
    return (is_system and config.getoption("tier") == ["quick"]) or None


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.nodeid.startswith(HEAVY):
        item.add_marker("heavy")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if tiers := config.getoption("tier"):
        config.hook.pytest_deselected(items=[it for it in items if tier_of(it) not in tiers])
        items[:] = [it for it in items if tier_of(it) in tiers]
    if (seed := config.getoption("shuffle")) is not None:
        chance, files = random.Random(seed), [list(it) for _, it in groupby(items, lambda it: it.path)]
        for it in (*files, files):
            chance.shuffle(it)
        items[:] = [item for file in files for item in file]
