"""One engine for all tests of containers, with the image `weft` in it."""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.debian import base_tree
from tests.support.engine import Engine, add_bases, build, require


@pytest.fixture(scope="session")
def engine() -> Iterator[Engine]:
    require()
    folder = Path(tempfile.mkdtemp(prefix="weft-engine-"))
    running = None
    try:
        running = Engine(folder)
        add_bases(running, base_tree())
        build(running, folder / "context")
        yield running
    finally:
        if running is not None:
            running.close()
        shutil.rmtree(folder, ignore_errors=True)
