"""Gives lines on standard error their priority in systemd's journal.

journald reads a prefix such as `<4>` as the line's priority, and stores the line without it (sd-daemon(3)).
"""

import json
import os
import sys
import threading
from types import TracebackType
from typing import TextIO

from ..kernel.codes import Coded

EXIT_KEY = "exit_cause"  # the key that marks the line of `record_exit`
_PRIORITIES = {"critical": 2, "error": 3, "warning": 4, "info": 6, "debug": 7}  # syslog(3)


def is_journal(stream: TextIO | None) -> bool:
    """Whether journald reads `stream`.

    That JOURNAL_STREAM is set does not suffice, because a process inherits it also when its output goes to a
    file or a pipe. So the device and inode in it are compared with the stream's (systemd.exec(5)).
    """
    if stream is None or not (named := os.environ.get("JOURNAL_STREAM")):
        return False
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:  # closed, or in memory
        return False
    return named == f"{status.st_dev}:{status.st_ino}"


def with_priority(text: str, level: str) -> str:
    """Returns `text` with the syslog priority of `level`, such as `<4>`, before each line.

    journald makes an entry of each line. An unknown level counts as a warning.
    """
    prefix = f"<{_PRIORITIES.get(level, _PRIORITIES['warning'])}>"
    return "\n".join(line and prefix + line for line in text.split("\n"))


def for_stderr(text: str, level: str) -> str:
    """Returns `text` with its priority if standard error is the journal, and else unchanged."""
    return with_priority(text, level) if is_journal(sys.stderr) else text


def record_exit(coded: Coded) -> None:
    """Under journald, logs why the process exits as a JSON line with the code, for `weft doctor`.

    The line follows the process's last message.
    """
    if is_journal(sys.stderr):
        event = {"event": "exiting", "level": "debug", EXIT_KEY: coded.code, "facts": dict(coded.facts)}
        print(with_priority(json.dumps(event), "debug"), file=sys.stderr)


def mark_crashes() -> None:
    """Under journald, installs hooks that log any thread's uncaught exception at priority "error"."""
    if is_journal(sys.stderr):
        sys.excepthook = _report_crash
        threading.excepthook = _report_thread_crash


def _report_crash(
    kind: type[BaseException], error: BaseException | None, frames: TracebackType | None, heading: str = ""
) -> None:
    import traceback

    sys.stderr.write(for_stderr(heading + "".join(traceback.format_exception(kind, error, frames)), "error"))


def _report_thread_crash(crash: threading.ExceptHookArgs) -> None:
    if crash.exc_type is not SystemExit:  # that is how a thread ends itself
        heading = f"Exception in thread {(crash.thread or threading.current_thread()).name}:\n"
        _report_crash(crash.exc_type, crash.exc_value, crash.exc_traceback, heading)
