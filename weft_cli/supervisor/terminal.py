"""Job control for an application that has a process group of its own.

The shell knows only the supervisor's group. So the supervisor lends the terminal to the application, and
suspends itself whenever the application is suspended.
"""

import contextlib
import os
import signal
from collections.abc import Iterator

from .child_process import signal_group


class Terminal:
    """Passes the controlling terminal, if any, between the supervisor and the application's `group`."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._is_wanted = False

    def lend(self) -> bool:
        """Puts the application in the foreground. Returns False if that must wait for the shell's `fg`."""
        self._is_wanted = True
        _move(os.getpgrp(), self._group)
        return self._is_lent()

    def take_back(self) -> bool:
        """Puts the supervisor in the foreground. Returns whether the application had the terminal."""
        self._is_wanted = False
        return _move(self._group, os.getpgrp())

    def resume(self) -> None:
        if self._is_wanted:
            self.lend()
        signal_group(self._group, signal.SIGCONT)

    def stopped(self, number: int) -> None:
        """Reacts when the job-control signal `number` has suspended the application."""
        if number in (signal.SIGTTIN, signal.SIGTTOU):  # the application tried to use the terminal
            if self.lend():
                self.resume()
            elif _foreground() is not None:
                _suspend(0)
        elif _move(self._group, os.getpgrp()):
            _suspend(0)
            self.resume()

    def suspend(self) -> None:
        """Handles Ctrl-Z: stops the application and the supervisor until the shell resumes them."""
        signal_group(self._group, signal.SIGTSTP)
        _suspend(os.getpid())
        self.resume()

    def _is_lent(self) -> bool:
        return _foreground() == self._group


def is_interactive() -> bool:
    """Whether a shell has started this process as a job of its own, without redirections."""
    return os.isatty(0) and os.isatty(1) and os.getpgrp() == os.getpid()


def _suspend(pid: int) -> None:
    """Suspends `pid` (0: our group) until SIGCONT. The kernel skips this if no shell could resume us."""
    handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
    os.kill(pid, signal.SIGTSTP)
    signal.signal(signal.SIGTSTP, handler)


@contextlib.contextmanager
def _opened() -> Iterator[int]:
    descriptor = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _foreground() -> int | None:
    try:
        with _opened() as terminal:
            return os.tcgetpgrp(terminal)
    except OSError:
        return None


def _move(holder: int, to: int) -> bool:
    """Passes the terminal from group `holder` to group `to`. Returns False if `holder` did not have it."""
    if _foreground() != holder:
        return False
    # Block SIGTTOU, which tcsetpgrp would send us if we are in the background.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with contextlib.suppress(OSError), _opened() as terminal:
        os.tcsetpgrp(terminal, to)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return True
