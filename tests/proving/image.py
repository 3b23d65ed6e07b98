"""The disk of every host: Debian with the scenes' programs, which is kept, and today's Weft on top."""

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from release import wheels
from tests.proving.scene import CODE, PACKAGE, Scene, load_all
from tests.support import peers
from tests.support.debian import CACHE, add_packages, add_venv, install_package, make_tree, package
from tests.support.hosts import fit_clock
from tests.support.released import SECOND_RELEASE, released_source
from tests.support.sources import PROJECT

PROGRAMS = ("debootstrap", "systemd-nspawn", "go", "gcc")
PACKAGES = ("etcd-server",)
IDLE_UNITS = ("systemd-logind.service", "getty.target")  # they only cost time and inotify instances
HERE = Path(__file__).parent


def lack() -> str:
    """Why no host can be booted here, if that is so."""
    if missing := [peers.DEBIAN_PACKAGES.get(it, it) for it in PROGRAMS if not peers.find(it)]:
        return f"first run: apt-get install {' '.join(missing)}"
    return "" if os.geteuid() == 0 else "booting hosts needs root"


@contextlib.contextmanager
def folder() -> Iterator[Path]:
    """For the trees and hosts of one run."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="run-", dir=CACHE) as made:
        yield Path(made)


def prepare() -> tuple[Path, list[Path]]:
    """Debian's tree and the scenes' Go programs. They are made if they are missing."""
    CACHE.mkdir(parents=True, exist_ok=True)
    packages = sorted(
        {*PACKAGES, *(it for scene in load_all() if not scene.by_name for it in scene.packages)}
    )
    with _alone(), ThreadPoolExecutor() as beside:
        programs = beside.map(_go_program, [it.parent for it in HERE.glob("scenes/*/go.mod")])
        return _debian(packages), list(programs)


def make(tree: Path, scenes: Sequence[Scene] = ()) -> None:
    """With today's package installed."""
    make_fresh(tree, scenes)
    install_package(tree)


def make_released(tree: Path) -> None:
    """With the last release installed as its manual says, and today's package at hand."""
    make_fresh(tree)
    with _alone():
        released = _released(tree)
    subprocess.run(["cp", "--archive", "--link", released, tree / "opt/weft"], check=True)
    for unit in released.glob("lib/*/site-packages/weft/units/*.service"):
        shutil.copy(unit, tree / "etc/systemd/system")
    (tree / "usr/local/bin/weft").symlink_to("/opt/weft/bin/weft")
    shutil.copy(package(), tree / PACKAGE.lstrip("/"))


def make_fresh(tree: Path, scenes: Sequence[Scene] = ()) -> None:
    """Without Weft. `tree` is on the file system of CACHE, because it shares the kept files by hard links."""
    kept, programs = prepare()
    with _alone():
        kept = _with_packages(kept, sorted({it for one in scenes if one.by_name for it in one.packages}))
        venvs = [_venv(kept, it) for it in scenes if it.requirements]
        programs += [_conda_program(name) for it in scenes for name in it.programs]
    subprocess.run(["cp", "--archive", "--link", kept, tree], check=True)
    # Each tree needs its own lock files, or dpkg refuses to run in two trees at once.
    dpkg = kept / "var/lib/dpkg"
    subprocess.run(["cp", "--archive", "--remove-destination", dpkg, tree / "var/lib"], check=True)
    for venv in venvs:
        subprocess.run(["cp", "--archive", "--link", venv, tree / "opt"], check=True)
    for program in programs:
        shutil.copy(program, tree / "usr/local/bin")
    fit_clock(tree)
    for unit in IDLE_UNITS:
        (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")
    shutil.copytree(HERE, tree / CODE.lstrip("/") / "tests/proving")


def with_compiler() -> Path:
    """A kept tree of Debian that can compile the hot path."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with _alone():
        return _debian(["gcc", "libc6-dev", "python3-dev"])


@contextlib.contextmanager
def _alone() -> Iterator[None]:
    """No other run changes CACHE meanwhile."""
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _released(debian: Path) -> Path:
    """Its virtual environment, with today's libraries. It works at /opt/weft."""
    kept = CACHE / f"released-{_digest(SECOND_RELEASE.encode(), wheels.LOCK.read_bytes())}"
    if not kept.exists():
        unfinished = CACHE / "unfinished"
        shutil.rmtree(unfinished, ignore_errors=True)
        subprocess.run(["cp", "--archive", "--link", debian, unfinished], check=True)
        wheels.build(unfinished / "wheels", source=released_source(unfinished, SECOND_RELEASE, ()))
        wheels.pip("download", "--dest", unfinished / "wheels", "--requirement", wheels.LOCK)
        install = "python3 -m venv /opt/weft && /opt/weft/bin/pip install --quiet --no-index wheels/*"
        subprocess.run(["chroot", unfinished, "sh", "-c", install], check=True)
        (unfinished / "opt/weft").rename(kept)
        shutil.rmtree(unfinished)
    return kept


def _debian(packages: list[str]) -> Path:
    kept = CACHE / f"debian-{_digest(' '.join(packages).encode())}"
    if not kept.exists():
        print(f"installing Debian into {kept} (two minutes, 700 MB), with {', '.join(packages)}")
        unfinished = CACHE / "unfinished"
        shutil.rmtree(unfinished, ignore_errors=True)
        make_tree(unfinished)
        add_packages(unfinished, packages)
        unfinished.rename(kept)
    return kept


def _with_packages(base: Path, packages: list[str]) -> Path:
    """`base` itself, unless a scene that it leaves out needs more of Debian."""
    status = (base / "var/lib/dpkg/status").read_text().splitlines()
    if not (missing := [it for it in packages if f"Package: {it}" not in status]):
        return base
    kept = CACHE / f"more-{_digest(base.name.encode(), ' '.join(missing).encode())}"
    if not kept.exists():
        print(f"installing {', '.join(missing)} into {kept}")
        unfinished = CACHE / "unfinished"
        shutil.rmtree(unfinished, ignore_errors=True)
        subprocess.run(["cp", "--archive", base, unfinished], check=True)  # apt writes into old files
        add_packages(unfinished, missing)
        unfinished.rename(kept)
    return kept


def _venv(debian: Path, scene: Scene) -> Path:
    """It works at /opt/<scene>, and sees Debian's Python packages too."""
    kept = CACHE / f"venv-{_digest(' '.join(scene.requirements).encode())}" / scene.name
    if not kept.exists():
        print(f"installing {scene.requirements[0]} into {kept}")
        unfinished = CACHE / "unfinished"
        shutil.rmtree(unfinished, ignore_errors=True)
        subprocess.run(["cp", "--archive", "--link", debian, unfinished], check=True)
        add_venv(unfinished, f"/opt/{scene.name}", scene.requirements)
        kept.parent.mkdir(exist_ok=True)
        (unfinished / "opt" / scene.name).rename(kept)
        shutil.rmtree(unfinished)
    return kept


def _conda_program(name: str) -> Path:
    install = [PROJECT / "tests/interop/install-consul-peers", name]
    return Path(subprocess.run(install, check=True, stdout=subprocess.PIPE, text=True).stdout.strip(), name)


def _go_program(sources: Path) -> Path:
    kept = CACHE / f"go-{_digest(*map(Path.read_bytes, sorted(sources.iterdir())))}" / sources.name
    if not kept.exists():
        print(f"building {kept}")
        plain = {**os.environ, "CGO_ENABLED": "0", "GOTOOLCHAIN": "local"}
        subprocess.run(["go", "build", "-buildvcs=false", "-o", kept], cwd=sources, env=plain, check=True)
    return kept


def _digest(*parts: bytes) -> str:
    return hashlib.sha256(b"".join(parts)).hexdigest()[:12]


if __name__ == "__main__":
    prepare()
    package()
