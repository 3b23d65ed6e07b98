"""Whole processes for the end-to-end tests."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.pairs import Pair, new_pair, new_vault
from tests.support import booted
from tests.support.debian import install_weft, make_tree
from tests.support.mesh import HOST, Member, Mesh
from tests.support.processes import Processes, free_port, wait_for_port


@pytest.fixture(scope="session")
def processes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Processes]:
    """Ends, at the end of the run, everything started through it."""
    with Processes(tmp_path_factory.mktemp("logs")) as running:
        yield running


@pytest.fixture(scope="session")
def debian_tree() -> Iterator[Path]:
    """A place for `tests.support.debian`. WEFT_SYSTEMD_TREE names one that stays."""
    given = os.environ.get("WEFT_SYSTEMD_TREE")
    folder = Path(given or tempfile.mkdtemp(prefix="weft-debian-"))
    yield folder
    if not given:
        shutil.rmtree(folder)


@pytest.fixture(scope="session")
def weft_tree(debian_tree: Path) -> Path:
    """What `Booted` boots."""
    booted.require()
    make_tree(debian_tree)
    install_weft(debian_tree)
    return debian_tree


@pytest.fixture(scope="session")
def matrix_app(processes: Processes) -> str:
    """The address of a matrix application that no mesh knows."""
    port = free_port()
    child = processes.start_python("matrix", "tests.support.matrix_app", "--listen", f"{HOST}:{port}")
    wait_for_port(child, port)
    return f"{HOST}:{port}"


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mesh]:
    """One registry for the tests of a file. A worker gets its files by chance, so files share no names."""
    folder = tmp_path_factory.mktemp("mesh")
    running = Mesh(folder, "--data-dir", str(folder / "data"))
    yield running
    assert running.close() == [], "every process ends with 0 on SIGTERM"


@pytest.fixture(scope="module")
def pair(mesh: Mesh) -> Pair:
    """For tests that change nothing."""
    return new_pair(mesh)


@pytest.fixture(scope="module")
def vault(mesh: Mesh) -> Member:
    return new_vault(mesh)
