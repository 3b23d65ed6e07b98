"""A program that ends its own process group once its standard input closes.

A supervisor runs it in the application's group and keeps the pipe. So the application and its children end
even if the supervisor is killed. PR_SET_PDEATHSIG would reach only the first of them.
"""

import contextlib
import os
import select
import signal
import sys


def main(grace_s: float) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # those for the group are not for us
    os.read(0, 1)
    os.killpg(0, signal.SIGTERM)
    with contextlib.suppress(ProcessLookupError):
        select.select([os.pidfd_open(os.getpgrp())], [], [], grace_s)
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(float(sys.argv[1]))
