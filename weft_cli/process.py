"""Prints a process's last error, and silences gRPC's own log.

All commands use it. So does the proxy that `weft run` starts, which loads no option parser.
"""

import os
import sys

from weft.kernel.codes import UNCODED, Coded
from weft.kernel.escape import printable
from weft.telemetry import journal

PROXY_WORDS = ("sidecar", "--runner")  # with which a runner starts its proxy; the channel's name follows


def silence_grpc() -> None:
    """Stops gRPC's C core from printing failed connections to stderr, since Weft logs them itself.

    Call it before gRPC loads.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")


def print_error(message: str, exit_code: int, coded: Coded = UNCODED) -> int:
    line = "weft: " + printable(" ".join(message.split()))
    print(journal.for_stderr(line, "error"), file=sys.stderr)
    journal.record_exit(coded)
    return exit_code
