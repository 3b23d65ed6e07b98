"""One engine for all tests of containers, with the image `weft` in it."""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.debian import make_tree
from tests.support.engine import Engine, add_bases, build, require


@pytest.fixture(scope="session")
def engine(request: pytest.FixtureRequest) -> Iterator[Engine]:
    require()
    tree = request.getfixturevalue("debian_tree")
    make_tree(tree)
    folder = Path(tempfile.mkdtemp(prefix="weft-engine-"))
    running = None
    try:
        running = Engine(folder)
        add_bases(running, tree)
        build(running, folder / "context")
        yield running
    finally:
        if running is not None:
            running.close()
        shutil.rmtree(folder, ignore_errors=True)
