"""The disk of every host: Debian with the scenes' programs, which is kept, and today's Weft on top."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.proving.scene import CODE, load_all
from tests.support.debian import add_packages, install_weft, make_tree

HERE = Path(__file__).parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "weft" / "proving"


def prepare() -> tuple[Path, list[Path]]:
    """Debian's tree and the scenes' Go programs. They are made if they are missing."""
    CACHE.mkdir(parents=True, exist_ok=True)
    packages = sorted({package for scene in load_all() for package in scene.packages})
    with (CACHE / "lock").open("w") as lock, ThreadPoolExecutor() as beside:
        fcntl.flock(lock, fcntl.LOCK_EX)
        programs = beside.map(_go_program, [it.parent for it in HERE.glob("scenes/*/go.mod")])
        return _debian(packages), list(programs)


def make(tree: Path) -> None:
    """`tree` is on the file system of CACHE, because it shares the kept files by hard links."""
    debian, programs = prepare()
    subprocess.run(["cp", "--archive", "--link", debian, tree], check=True)
    for program in programs:
        shutil.copy(program, tree / "usr/local/bin")
    (tree / "etc/hostname").unlink()  # each host gets its own
    install_weft(tree)
    (tree / "usr/local/bin/weft").symlink_to("/opt/weft/bin/weft")
    shutil.copytree(HERE, tree / CODE.lstrip("/") / "tests/proving")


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
