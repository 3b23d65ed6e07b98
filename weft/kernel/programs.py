"""Programs that a process with gRPC in it starts.

uvloop forks to start one, and a fork runs the handlers of gRPC, which can hang the child or end it. The
standard library's `subprocess` starts programs without them.
"""

import asyncio
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .import_path import python
from .linux import pidfd_open


def ourselves() -> list[str]:
    """How this program was started, without its arguments: by another path the same may not be found."""
    words = [it for it in sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1] if it != "-P"]
    is_script = words[-1:] == sys.argv[:1]  # Python then adds the script's folder, not the working directory
    return [sys.executable, *words] if is_script else [*python(), *words]


def current_version() -> list[str]:
    """As `ourselves`, but of the version that the program links to now. Each version has its own Python."""
    words = ourselves()
    is_linked = words[1:] == sys.argv[:1] and Path(words[1]).is_symlink()
    return words[1:] if is_linked else words


async def started(command: Sequence[str], **how: Any) -> "subprocess.Popen[bytes]":
    """`how` is what Popen takes. In a thread, which cannot be cancelled: what it starts then is ended.
    Raises OSError."""
    starting = asyncio.get_running_loop().run_in_executor(
        None, lambda: subprocess.Popen(command, stdin=subprocess.DEVNULL, **how)
    )
    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        process = await starting
        process.kill()
        process.wait()
        raise


async def ended(pid: int) -> None:
    """Waits for the end of a process, not by a thread: it would keep us from ending before our successor."""
    loop, over = asyncio.get_running_loop(), asyncio.Event()
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        return
    loop.add_reader(descriptor, over.set)
    try:
        await over.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
