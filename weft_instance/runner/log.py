"""The few log lines of `weft run` itself, in the form of Weft's other logs.

Their library would treble its memory.
"""

import contextlib
import json
import os
import select
import signal
import time
from typing import Any, Protocol

from weft.telemetry import journal

LEVELS = ("debug", "info", "warning", "error")
_STDERR = 2


class Log(Protocol):
    def info(self, event: str, **fields: Any) -> object: ...

    def warning(self, event: str, **fields: Any) -> object: ...

    def error(self, event: str, **fields: Any) -> object: ...


class SmallLog:
    def __init__(self, level: str, style: str) -> None:
        self._levels = LEVELS[LEVELS.index(level) :]
        self._is_text = style == "text" or (style == "auto" and os.isatty(_STDERR))

    def info(self, event: str, **fields: Any) -> None:
        self._log("info", event, fields)

    def warning(self, event: str, **fields: Any) -> None:
        self._log("warning", event, fields)

    def error(self, event: str, **fields: Any) -> None:
        self._log("error", event, fields)

    def _log(self, level: str, event: str, fields: dict[str, Any]) -> None:
        if level not in self._levels:
            return
        now = time.time()
        timestamp = f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1e6):06d}Z"
        if self._is_text:
            pairs = " ".join(f"{name}={value!r}" for name, value in sorted(fields.items()))
            write_line(f"{timestamp} [{level:9}] {event:30} {pairs}".rstrip(), level)
        else:
            whole = fields | {"event": event, "level": level, "timestamp": timestamp}
            write_line(json.dumps(whole, separators=(",", ":")), level)


def write_line(line: str, level: str) -> None:
    """Drops the line if the log is stalled, since signals and the proxy must not wait for it."""
    # After `stty tostop`, a write would raise this signal for as long as the application has the terminal.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with contextlib.suppress(OSError):
        if select.select((), (_STDERR,), (), 0)[1]:
            os.write(_STDERR, f"{journal.for_stderr(line, level)}\n".encode(errors="backslashreplace"))
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
