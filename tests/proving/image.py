"""The disk of every host: Debian with the scenes' programs, which is kept, and today's Weft on top."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from operator import call
from pathlib import Path

from tests.proving.scene import CODE, PACKAGE, Scene, load_all
from tests.support.machines.cache import CACHE, cached
from tests.support.machines.debian import (
    add_venv,
    base_tree,
    link_tree,
    package,
    with_packages,
    with_release,
    with_weft,
)
from tests.support.machines.hosts import fit_clock
from tests.support.plugins import external_programs
from tests.support.plugins.own_network import outside
from tests.support.real_processes.released import PREVIOUS_RELEASE
from tests.support.sources import PROJECT

PROGRAMS = ("debootstrap", "systemd-nspawn", "go", "gcc")
PACKAGES = ("etcd-server",)
IDLE_UNITS = ("systemd-logind.service", "getty.target")  # they only cost time and inotify instances
HERE = Path(__file__).parent


def lack() -> str:
    """Why no host can be booted here, if that is so."""
    if missing := [
        external_programs.DEBIAN_PACKAGES.get(it, it) for it in PROGRAMS if not external_programs.find(it)
    ]:
        return f"first run: apt-get install {' '.join(missing)}"
    return "" if os.geteuid() == 0 else "booting hosts needs root"


@contextlib.contextmanager
def folder() -> Iterator[Path]:
    """For the trees and hosts of one run."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="run-", dir=CACHE) as made:
        yield Path(made)


def make(tree: Path, scenes: Sequence[Scene] = ()) -> None:
    """With today's Weft installed. Also makes the tree that `on_debian_13` names."""
    _equip(with_weft(_debian(scenes)), tree, scenes)
    _equip(_debian_13(), on_debian_13(tree))


def on_debian_13(tree: Path) -> Path:
    """It lacks the scenes' Debian packages."""
    return tree.with_name(f"{tree.name}-13")


def make_released(tree: Path) -> None:
    """With the package of the previous release installed, and today's at hand."""
    _equip(with_release(_debian(), PREVIOUS_RELEASE), tree)
    shutil.copy(package(), tree / PACKAGE.lstrip("/"))


def make_fresh(tree: Path) -> None:
    """Without Weft."""
    _equip(_debian(), tree)
    _equip(with_packages(base_tree(13), ["curl"]), on_debian_13(tree))


def _equip(kept: Path, tree: Path, scenes: Sequence[Scene] = ()) -> None:
    link_tree(kept, tree)
    for venv in (_venv(_debian(scenes), it) for it in scenes if it.requirements):
        subprocess.run(["cp", "--archive", "--link", venv, tree / "opt"], check=True)
    for program in (*go_programs(), *(_conda_program(name) for it in scenes for name in it.programs)):
        shutil.copy(program, tree / "usr/local/bin")
    fit_clock(tree)
    for unit in IDLE_UNITS:
        (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")
    shutil.copytree(HERE, tree / CODE.lstrip("/") / "tests/proving")


def _debian(scenes: Sequence[Scene] = ()) -> Path:
    usual = {*PACKAGES, *(it for scene in load_all() if not scene.by_name for it in scene.packages)}
    more = {it for scene in scenes for it in scene.packages} - usual
    return with_packages(with_packages(base_tree(), sorted(usual)), sorted(more))


def _debian_13() -> Path:
    return with_weft(with_packages(base_tree(13), ["curl"]))


def _venv(debian: Path, scene: Scene) -> Path:
    """It works at /opt/<scene>, and sees Debian's Python packages too."""

    def build(tree: Path) -> None:
        link_tree(debian, tree)
        add_venv(tree, f"/opt/{scene.name}", scene.requirements)

    return cached("venv", (scene.name, scene.requirements), build) / "opt" / scene.name


def _conda_program(name: str) -> Path:
    with outside():
        said = subprocess.check_output([PROJECT / "tests/interop/install-consul-peers", name], text=True)
    return Path(said.strip(), name)


def go_programs() -> list[Path]:
    return [_go_program(it.parent) for it in HERE.glob("scenes/*/go.mod")]


def _go_program(sources: Path) -> Path:
    def build(made: Path) -> None:
        command = ["go", "build", "-buildvcs=false", "-o", made / sources.name]
        plain = {**os.environ, "CGO_ENABLED": "0", "GOTOOLCHAIN": "local"}
        subprocess.run(command, cwd=sources, env=plain, check=True)

    return cached("go", [it.read_bytes() for it in sorted(sources.iterdir())], build) / sources.name


if __name__ == "__main__":  # fills the cache, so that no test waits for it
    with ThreadPoolExecutor(2) as pool:
        trees = (lambda: with_weft(_debian()), _debian_13, lambda: with_weft(base_tree(13)))
        list(pool.map(call, (*trees, go_programs)))
