"""Job control for an application that has a process group of its own.

The shell knows only the runner's group. So the runner lends the terminal to the application, and
suspends itself whenever the application is suspended.
"""

import contextlib
import os
import signal
from collections.abc import Iterator

from .children import signal_group


class Terminal:
    """Passes the controlling terminal, if any, between the runner and the application's `group`."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._is_wanted = False

    def give_to_application(self) -> bool:
        """Puts the application in the foreground. Returns False if that must wait for the shell's `fg`."""
        self._is_wanted = True
        _transfer_terminal(os.getpgrp(), self._group)
        return self._is_application_foreground()

    def reclaim(self) -> bool:
        """Puts the runner in the foreground. Returns whether the application had the terminal."""
        self._is_wanted = False
        return _transfer_terminal(self._group, os.getpgrp())

    def resume(self) -> None:
        if self._is_wanted:
            self.give_to_application()
        signal_group(self._group, signal.SIGCONT)

    def on_suspended(self, number: int) -> None:
        if number in (signal.SIGTTIN, signal.SIGTTOU):  # the application tried to use the terminal
            if self.give_to_application():
                self.resume()
            elif _foreground_group() is not None:
                _suspend(0)
        elif _transfer_terminal(self._group, os.getpgrp()):
            _suspend(0)
            self.resume()

    def suspend(self) -> None:
        """Handles Ctrl-Z: stops the application and the runner until the shell resumes them."""
        signal_group(self._group, signal.SIGTSTP)
        _suspend(os.getpid())
        self.resume()

    def _is_application_foreground(self) -> bool:
        return _foreground_group() == self._group


def is_interactive() -> bool:
    """Whether a shell has started this process as a job of its own, without redirections."""
    return os.isatty(0) and os.isatty(1) and os.getpgrp() == os.getpid()


def _suspend(pid: int) -> None:
    """Suspends `pid` (0: our group) until SIGCONT. The kernel skips this if no shell could resume us."""
    handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
    os.kill(pid, signal.SIGTSTP)
    signal.signal(signal.SIGTSTP, handler)


@contextlib.contextmanager
def _open_tty() -> Iterator[int]:
    descriptor = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _foreground_group() -> int | None:
    try:
        with _open_tty() as terminal:
            return os.tcgetpgrp(terminal)
    except OSError:
        return None


def _transfer_terminal(holder: int, to: int) -> bool:
    """Passes the terminal from group `holder` to group `to`. Returns False if `holder` did not have it."""
    if _foreground_group() != holder:
        return False
    # Block SIGTTOU, which tcsetpgrp would send us if we are in the background.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with contextlib.suppress(OSError), _open_tty() as terminal:
        os.tcsetpgrp(terminal, to)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return True
