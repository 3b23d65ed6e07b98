"""The entry point of the `weft` executable: prepares the process, and passes the arguments to `program.py`.

`weft sidecar --runner NAME`, the child that `weft run` starts as its proxy, skips the option parser.
"""

import gc
import os
import signal
import sys
from collections.abc import Sequence

from weft.kernel.errors import InvariantBroken, WeftError, first_code
from weft.telemetry import journal

from .process import PROXY_WORDS, print_error, silence_grpc

_DAEMONS = frozenset(("dev", "server", "agent", "run", "sidecar", "gateway", "unit"))
_YOUNG_OBJECTS = 10_000  # allocations between garbage collections; the default of 700 slows imports down
_YOUNG_COLLECTIONS = 20  # before one of the next generation; more than the imports of a server cause


def main() -> None:
    _open_closed_streams()
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _exit_on_signal)
    journal.mark_crashes()
    gc.set_threshold(_YOUNG_OBJECTS, _YOUNG_COLLECTIONS)
    if _DAEMONS.intersection(sys.argv[1:2]):
        # Prevent the import of `rich`. structlog loads it (5 MB, 40 ms) for tracebacks that we never print.
        sys.modules.setdefault("rich", None)  # type: ignore[arg-type]  # None is how Python says "not here"
    try:
        sys.exit(run(sys.argv[1:]))
    except Exception as bug:  # Python itself would exit with 1, the code of an ordinary failure
        sys.excepthook(type(bug), bug, bug.__traceback__)
        sys.exit(InvariantBroken.exit_code)


def run(arguments: Sequence[str]) -> int:
    """Returns the exit code. A runner's proxy has no options, and so saves the 2 MB of their parser."""
    if tuple(arguments[:-1]) != PROXY_WORDS:
        from . import program

        return program.run(arguments)
    silence_grpc()
    from weft_instance.supervisor.main import run_under_runner

    try:
        run_under_runner(arguments[-1])
    except InvariantBroken:
        raise
    except WeftError as error:
        return print_error(str(error), error.exit_code, first_code(error))
    return 0


def _open_closed_streams() -> None:
    """Opens /dev/null for each standard stream that was closed at the start.

    After `2>&-`, the next file or socket would otherwise get descriptor 2, and with it the log's lines.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)  # the lowest one that is free
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, errors="backslashreplace", closefd=False))


def _exit_on_signal(number: int, _frame: object) -> None:
    """Exits on a signal, which PID 1 does not do by default. Daemons install their own handlers later."""
    sys.exit(128 + number)
