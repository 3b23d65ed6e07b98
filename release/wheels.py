"""Weft's wheels and source distribution, the wheels of its libraries, and the image's context."""

import os
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Sequence
from pathlib import Path

from .version import PROJECT

LOCK = PROJECT / "release/requirements.txt"
BUILD_LOCK = PROJECT / "release/build-requirements.txt"
PYTHON = (PROJECT / ".python-version").read_text().strip()  # also that of the Dockerfile


def build(folder: Path, target: str = "wheel", *, is_plain: bool = False, source: Path = PROJECT) -> Path:
    """`target` may also be "sdist"."""
    command = [sys.executable, "-P", "-m", "hatchling", "build", f"--target={target}", "--directory"]
    environment = os.environ | {"WEFT_PLAIN": str(int(is_plain)), "HATCH_QUIET": "1"}
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder) as empty:
        subprocess.run([*command, empty], cwd=source, env=environment, check=True)
        (built,) = Path(empty).iterdir()
        return built.replace(folder / built.name)


def pip(*words: str | Path, program: Sequence[str | Path] = (sys.executable, "-m", "pip")) -> None:
    """Runs pip with wheels only, because building a library would run tools that are not pinned."""
    options = ["--quiet", "--disable-pip-version-check", "--only-binary=:all:", "--no-deps"]
    quiet = os.environ | {"PIP_ROOT_USER_ACTION": "ignore"}
    subprocess.run([*program, *words, *options], env=quiet, check=True)


def image_context(sdist: Path) -> Path:
    """Writes an archive for `docker build -` beside `sdist`: the sources, and all that pip needs."""
    context = sdist.with_name(sdist.name.replace(".tar.gz", "-image.tar"))
    with (
        tempfile.TemporaryDirectory() as wheels,
        tarfile.open(sdist) as sources,
        tarfile.open(context, "w", format=tarfile.GNU_FORMAT) as archive,  # Docker mistakes PAX for text
    ):
        pip("download", f"--python-version={PYTHON}", "--dest", wheels, "-r", LOCK, "-r", BUILD_LOCK)
        archive.add(wheels, "wheels")
        for member in sources:
            member.name = member.name.partition("/")[2]
            archive.addfile(member, sources.extractfile(member))
    return context
