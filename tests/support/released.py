"""The released versions of Weft, from the project's history: their source with the libraries of today."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.sources import PROJECT

READ_SNAPSHOTS = """
import sys, msgspec
from registry.catalog import snapshot
for records in msgspec.msgpack.decode(sys.stdin.buffer.read()):
    try:
        snapshot.decode(records)
        print("read")
    except Exception as error:
        print(error)
"""

# Both call themselves 0.1.0.
FIRST_RELEASE = "52a86642133b3f88929e6740f65b429f7f1a3aa6"
SECOND_RELEASE = "9ff5510fd12b367b823861df45ffb78a7f374b06"
RELEASES = (FIRST_RELEASE, SECOND_RELEASE)
ROOTS = ("weft", "registry", "sidecar", "ca")


def released_source(folder: Path, commit: str = FIRST_RELEASE, paths: Sequence[str] = ROOTS) -> Path:
    """Its `paths`, or all files, below `folder`. Skips the test where the history does not reach back."""
    done = subprocess.run(["git", "-C", PROJECT, "archive", commit, *paths], capture_output=True)
    if done.returncode:
        said = done.stderr.decode().strip()
        pytest.skip(f"the released version is not in this clone (git fetch --unshallow): {said}")
    source = folder / f"released-{commit[:7]}"
    source.mkdir(exist_ok=True)
    # A process of this release may run already. Its import would fail while tar replaces the file.
    # Debian's Python 3.11.2 lacks tarfile's `filter`, and Python 3.12 warns without it.
    subprocess.run(["tar", "-x", "--skip-old-files", "-C", source], input=done.stdout, check=True)
    return source


def released_weft(folder: Path, commit: str = FIRST_RELEASE) -> tuple[str, ...]:
    """What runs its `weft` command."""
    source = released_source(folder, commit)
    begin = f"import sys; sys.path[0] = {str(source)!r}; from weft.cli import main; sys.exit(main())"
    return sys.executable, "-c", begin
