"""A program that stops a process group once its standard input closes: `tether.py GROUP SIGNAL SECONDS`.

A runner runs it beside the application and holds the other end of the pipe. So the application and its
children end even if the runner is killed. PR_SET_PDEATHSIG would not reach those children.
"""

import contextlib
import os
import signal
import sys
import time

POLL_S = 0.1
SHELL = "/bin/sh"


def command(group: int, number: int, timeout_s: float) -> list[str]:
    """Returns the command line of a watchdog that stops the process `group` when its standard input closes.

    `number` is the stop signal, and SIGKILL follows after `timeout_s`. If the machine has a shell, that does
    the waiting: it takes 0.1 MB, and Python 4 MB. If Weft has been uninstalled by then, the shell at least
    sends the signal.
    """
    python = [sys.executable, "-IS", __file__, str(group), f"{number:d}", str(timeout_s)]
    if not os.access(SHELL, os.X_OK):
        return python
    ignored = sorted(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD})
    trap = 'trap "" ' + " ".join(f"{ignored_signal:d}" for ignored_signal in ignored)
    return [SHELL, "-c", f'{trap}; read -r _ || "$@" || kill -{number:d} -{group}', "tether", *python]


def main(group: int, number: int, timeout_s: float) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.read(0, 1)
    ends = time.monotonic() + timeout_s
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, number)
        os.killpg(group, signal.SIGCONT)
        # Wait for the group to exit. Zombies count as gone, because init may be slow to reap them.
        while time.monotonic() < ends and _states(group) != {b"Z"}:
            time.sleep(POLL_S)
            os.killpg(group, 0)
        os.killpg(group, signal.SIGKILL)


def _states(group: int) -> set[bytes]:
    from pathlib import Path  # imported late, to send the signal sooner

    states = set()
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, ValueError):
            state, _, its_group, *_ = (path / "stat").read_bytes().rpartition(b")")[2].split()
            if int(its_group) == group:
                states.add(state)
    return states


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))
