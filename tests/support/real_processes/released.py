"""The released versions of Weft, from the project's history: their source with the libraries of today."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.plugins.external_programs import missing
from tests.support.sources import PROJECT

# The first two call themselves 0.1.0.
FIRST_RELEASE = "52a86642133b3f88929e6740f65b429f7f1a3aa6"
SECOND_RELEASE = "9ff5510fd12b367b823861df45ffb78a7f374b06"
THIRD_RELEASE = "db217b375903224da1d413a9da5c3e85a6a15924"  # an early 0.3.0
FOURTH_RELEASE = "c371018b4878d23f5e824e71a28a8373ba67752a"  # 0.3.0
FIFTH_RELEASE = "bb4b59b59b358dea4e251c7688fbf8367bfb187a"  # 0.4.0
SIXTH_RELEASE = "87946284f53b8df739d9025be84becf4d76547da"  # 0.5.0
PREVIOUS_RELEASE = "a84f319b2b2f204ceb6ec783316b7c09a69a34e6"  # 0.6.0
RELEASES = (
    *(FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, FOURTH_RELEASE, FIFTH_RELEASE),
    *(SIXTH_RELEASE, PREVIOUS_RELEASE),
)
# The system tier has the oldest release and the newest, so that a new one does not make CI slower.
EACH_RELEASE = [
    pytest.param(it, id=it[:7], marks=[pytest.mark.long] if it in RELEASES[1:-1] else []) for it in RELEASES
]
# The first releases need these names, which conda-forge's Python lacks.
ADD_MISSING = """
import ctypes, os, socket
os.memfd_create = lambda name, flags=1: ctypes.CDLL(None).memfd_create(name.encode(), flags)
os.pidfd_open = lambda pid, flags=0: ctypes.CDLL(None).syscall(434, pid, flags)
socket.TCP_NOTSENT_LOWAT = 25
"""
ROOTS = ("weft*", "registry", "sidecar", "ca")
_LINES = (PROJECT / "tests/weft_cli/options/released_commands.txt").read_text().splitlines()
RELEASED_COMMANDS = dict(line.split(":") for line in _LINES if not line.startswith("#"))


def released_source(folder: Path, commit: str = PREVIOUS_RELEASE, paths: Sequence[str] = ROOTS) -> Path:
    """Its `paths`, or all files, below `folder`."""
    done = subprocess.run(["git", "-C", PROJECT, "archive", commit, *paths], capture_output=True)
    if done.returncode:
        said = done.stderr.decode().strip()
        missing(f"the released commit {commit[:8]} is not in this clone (git fetch --unshallow): {said}")
    source = folder / f"released-{commit[:7]}"
    source.mkdir(exist_ok=True)
    # A process of this release may run already. Its import would fail while tar replaces the file.
    subprocess.run(["tar", "-x", "--skip-old-files", "-C", source], input=done.stdout, check=True)
    return source


def released_weft(folder: Path, commit: str = PREVIOUS_RELEASE) -> tuple[str, ...]:
    """What runs its `weft` command."""
    source = released_source(folder, commit)
    begin = f"import sys; sys.path[0] = {str(source)!r}; from weft.cli import main; sys.exit(main())"
    return sys.executable, "-c", ADD_MISSING + begin
