"""What happened in a run: the operator's commands, which a person can follow, and the processes' logs."""

import hashlib
from collections.abc import Callable
from typing import Any

from ..system.kernel import KERNEL, Process


class Journal:
    def __init__(self, *, shows_logs: bool = False, is_printed: bool = False) -> None:
        self.lines: list[str] = []
        self.digest = hashlib.sha256()  # of all lines and logs with their exact times; a replay has the same
        self.on_command: Callable[[Process], None] = lambda _: None  # gets each that has ended
        self._shows_logs = shows_logs
        self._is_printed = is_printed

    def say(self, text: str) -> None:
        self.lines.append(line := f"{KERNEL.now:8.1f} s  {text}")
        self._record(line, self._is_printed)

    def log(self, process: Process, level: str, event: dict[str, Any]) -> None:
        fields = " ".join(f"{key}={value}" for key, value in event.items() if key != "event")
        self.detail(f"{process} {level}: {event.get('event')} {fields}")

    def detail(self, text: str) -> None:
        """Adds a line that only --logs shows."""
        self._record(f"{KERNEL.now:10.3f}      {text}", self._shows_logs)

    def _record(self, line: str, is_shown: bool) -> None:
        self.digest.update(f"{KERNEL.now}{line}".encode())
        if is_shown:
            print(line, file=_TERMINAL, flush=True)


_TERMINAL = open(1, "w", closefd=False)  # noqa: SIM115 - each simulated process has its own sys.stdout
