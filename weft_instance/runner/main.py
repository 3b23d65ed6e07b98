"""Turns `weft run` into the runner, the small parent of the application and its proxy.

That is a fresh Python in the same process, which has loaded nothing else.
"""

import contextlib
import json
import os
import signal
import sys
from collections.abc import Sequence
from typing import NoReturn

from weft.kernel.errors import WeftError

from .application import Program, User
from .children import exit_with_signal
from .log import SmallLog, write_line
from .runner import SIGNALS, Launch, Runner

_START = f"import sys; sys.path.append(sys.argv[1]); from {__name__} import main; main()"
_ROOT = __file__.rsplit(os.sep, 3)[0]
_NAME = "/proc/self/comm"


def become_runner(launch: Launch, locks: Sequence[int], log_level: str, log_format: str) -> NoReturn:
    """The descriptors `locks` stay open. `ps` still shows the process's name and arguments."""
    from weft.host.linux import memfd_create

    name = ""
    with contextlib.suppress(OSError), open(_NAME, errors="replace") as file:  # noqa: PTH123
        name = file.read().strip()
    descriptor = memfd_create("launch", inheritable=True)
    with open(descriptor, "w", closefd=False) as file:
        json.dump([launch, locks, log_level, log_format, name], file)
    for lock in locks:
        os.set_inheritable(lock, True)
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)  # until it has handlers
    os.execv(
        sys.executable, [sys.executable, "-IS", "-c", _START, _ROOT, str(descriptor), "weft", *sys.argv[1:]]
    )


def main() -> NoReturn:
    try:
        code = _read_runner(int(sys.argv[2])).run()
    except WeftError as error:
        write_line(f"weft: {error}", "error")
        code = error.exit_code
    sys.exit(code if code >= 0 else exit_with_signal(-code))


def _read_runner(descriptor: int) -> Runner:
    with open(descriptor) as file:
        file.seek(0)
        ((command, environment, user, *stop), *rest), locks, log_level, log_format, name = json.load(file)
    for lock in locks:
        os.set_inheritable(lock, False)
    with contextlib.suppress(OSError), open(_NAME, "w") as file:  # noqa: PTH123
        file.write(name)
    program = Program(command, environment, user and User(*user), *stop)
    return Runner(Launch(program, *rest), SmallLog(log_level, log_format))
