"""Starts child processes from a process that uses gRPC.

uvloop starts a child with fork, which runs gRPC's fork handlers. They can hang or kill the child. The
standard library's `subprocess` does not run them.
"""

import asyncio
import errno
import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from .import_path import python_command
from .linux import pidfd_open

POLL_S = 0.1  # between looks at a process, where pidfds are forbidden


def own_command() -> list[str]:
    """Returns the command that started Weft, without arguments. Any other command might not find Weft."""
    words = [word for word in sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1] if word != "-P"]
    # A script needs no -P: Python puts the script's folder on the path, not the working directory.
    is_script = words[-1:] == sys.argv[:1]
    return [sys.executable, *words] if is_script else [*python_command(), *words]


def installed_command() -> list[str]:
    """Like `own_command`, but if Weft was started through a symlink, returns only that symlink. The command
    then runs the currently installed version, which has its own Python."""
    words = own_command()
    is_linked = words[1:] in (sys.argv[:1], ["-I", sys.argv[0]]) and Path(words[-1]).is_symlink()
    return words[-1:] if is_linked else words


async def start_process(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Starts a child process from a thread, and returns its Popen. Raises OSError. A thread cannot be
    cancelled. So on cancellation, this waits for the child to start and then kills it."""
    starting = asyncio.get_running_loop().run_in_executor(
        None, lambda: subprocess.Popen(command, stdin=subprocess.DEVNULL, **options)
    )
    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        process = await starting
        process.kill()
        process.wait()
        raise


async def wait_for_exit(pid: int) -> None:
    """Waits until a process ends. It uses a pidfd, because a waiting thread would keep this process from
    exiting while the other process, such as its replacement, runs on."""
    loop = asyncio.get_running_loop()
    over = asyncio.Event()
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        return
    except PermissionError:  # a seccomp filter, such as that of Docker before 20.10
        while _is_running(pid):  # noqa: ASYNC110 (no event tells of the end)
            await asyncio.sleep(POLL_S)
        return
    loop.add_reader(descriptor, over.set)
    try:
        await over.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


def _is_running(pid: int) -> bool:
    """Whether the process runs. A child that has ended is left for its owner to reap."""
    with suppress(ChildProcessError):
        return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
    try:
        os.kill(pid, 0)
    except OSError as error:
        return error.errno != errno.ESRCH
    return True
