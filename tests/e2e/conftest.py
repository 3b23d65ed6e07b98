"""Whole processes for the end-to-end tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.pairs import Pair, new_pair, new_vault
from tests.proving import image
from tests.support.machines import nspawn_container
from tests.support.machines.debian import base_tree, link_tree, run_in, with_weft
from tests.support.processes import Processes, free_port, wait_for_port
from tests.support.real_processes.dev_mesh import HOST, DevMesh, Member


@pytest.fixture(scope="session")
def processes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Processes]:
    """Ends, at the end of the run, everything started through it."""
    with Processes(tmp_path_factory.mktemp("logs")) as running:
        yield running


@pytest.fixture(scope="module", params=[pytest.param(12, marks=pytest.mark.long), 13], ids="debian{}".format)
def weft_tree(request: pytest.FixtureRequest) -> Iterator[Path]:
    """What `Booted` boots. As after an install from a wheel, the units are the operator's own copies."""
    nspawn_container.require()
    with image.folder() as folder:
        link_tree(with_weft(base_tree(request.param)), tree := folder / "tree")
        run_in(tree, "rm -rf /usr/lib/weft && mv /usr/lib/systemd/system/weft-* /etc/systemd/system")
        yield tree


@pytest.fixture(scope="session")
def matrix_app(processes: Processes) -> str:
    """The address of a matrix application that no mesh knows."""
    port = free_port()
    child = processes.start_python(
        "matrix", "tests.support.real_processes.matrix_app", "--listen", f"{HOST}:{port}"
    )
    wait_for_port(child, port)
    return f"{HOST}:{port}"


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    """One registry for the tests of a file. A worker gets its files by chance, so files share no names."""
    folder = tmp_path_factory.mktemp("mesh")
    running = DevMesh(folder, "--data-dir", str(folder / "data"))
    yield running
    assert running.close() == [], "every process ends with 0 on SIGTERM"


@pytest.fixture(scope="module")
def pair(mesh: DevMesh) -> Pair:
    """For tests that change nothing."""
    return new_pair(mesh)


@pytest.fixture(scope="module")
def vault(mesh: DevMesh) -> Member:
    return new_vault(mesh)
