"""Shows on a terminal what a slow command is doing, in one line that leaves no trace.

A pipe or a file gets nothing. The line appears only once the work has lasted a second.
"""

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from itertools import cycle

from weft.kernel.escape import printable

DELAY_S = 1.0
REDRAW_S = 0.1
COLUMNS = 80  # of a terminal that does not tell its size
ERASE = "\r\x1b[K"


class _Line:
    """A thread draws it, because the command's own is busy or blocked."""

    def __init__(self, first: str) -> None:
        self.steps = [first]  # the innermost is shown
        self._began_s = time.monotonic()
        self._is_drawn = False
        self._terminal = threading.RLock()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._draw, name="progress", daemon=True)
        self._thread.start()

    def _draw(self) -> None:
        marks = cycle("|/-\\")
        pause_s = DELAY_S
        with suppress(OSError):  # the terminal has gone
            while not self._ended.wait(pause_s):
                pause_s = REDRAW_S
                text = f"{next(marks)} {printable(self.steps[-1])} ({time.monotonic() - self._began_s:.0f}s)"
                columns = os.get_terminal_size(sys.stderr.fileno()).columns or COLUMNS
                with self._terminal:
                    self._is_drawn = True
                    _write(ERASE + text[: columns - 1])  # a line that wraps could not be erased

    @contextmanager
    def erased(self) -> Iterator[None]:
        with self._terminal:
            self._erase()
            yield

    def _erase(self) -> None:
        if self._is_drawn:
            self._is_drawn = False
            with suppress(OSError):
                _write(ERASE)

    def close(self) -> None:
        self._ended.set()
        self._thread.join()
        self._erase()


_line: _Line | None = None


@contextmanager
def working(step: str) -> Iterator[Callable[[str], None]]:
    """Shows `step` while the block or the decorated function runs. Yields a function that rewords it.

    Blocks may nest. They may print by `output`, but must not ask the user or lend the terminal to a program.
    """
    global _line
    if not (_line or _has_terminal()):
        yield lambda _: None
        return
    outer = _line
    if outer:
        outer.steps.append(step)
    line = _line = outer or _Line(step)

    def reword(text: str) -> None:
        line.steps[-1] = text

    try:
        yield reword
    finally:
        _line = outer
        if outer:
            outer.steps.pop()
        else:
            line.close()


def hidden() -> AbstractContextManager[None]:
    """Takes the line away while the block prints."""
    return _line.erased() if _line else nullcontext()


def _has_terminal() -> bool:
    """Whether both streams go to a terminal that can erase a line, and this job is not in its background."""
    if not (sys.stdout.isatty() and sys.stderr.isatty()) or os.environ.get("TERM") == "dumb":
        return False
    try:
        return os.tcgetpgrp(sys.stderr.fileno()) == os.getpgrp()
    except OSError:  # it is not the controlling terminal, so it knows no jobs
        return True


def _write(text: str) -> None:
    sys.stderr.write(text)
    sys.stderr.flush()
