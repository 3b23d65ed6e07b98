"""Copies an instance's saved state between its systemd unit's directory and that of a shared proxy.

The proxy, which runs the sidecars of several instances, has another user.
"""

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import write_private
from weft.kernel.limits import CONFIG_MESSAGE_BYTES_MAX

NAMES = (SUPERVISED_FILE, "config", "svid.pem", "servers", "discovery.json")


def open_files(folder: Path, *, is_for_successor: bool) -> dict[str, int]:
    """A successor gets no credential. It saves the one that it inherits, so a failed one leaves none."""
    files = {}
    for name in NAMES:
        if is_for_successor and name == SUPERVISED_FILE:
            continue
        with contextlib.suppress(OSError):
            files[name] = os.open(folder / name, os.O_RDONLY)
    return files


def replace(folder: Path, files: Mapping[str, int]) -> None:
    """Makes these the only state in `folder`. If that fails, the instance needs the servers to start."""
    with contextlib.suppress(OSError, EnvironmentProblem):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in NAMES:
            (folder / name).unlink(missing_ok=True)
        for name in files.keys() & NAMES:
            size = min(os.fstat(files[name]).st_size, CONFIG_MESSAGE_BYTES_MAX)
            write_private(folder / name, os.pread(files[name], size, 0))
