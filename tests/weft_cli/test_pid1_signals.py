"""The first process of a container has no default for signals."""

import subprocess
import sys

SIGNALLED = """
import os, signal, time
from weft_cli import entry, program
own = os.getpid()
os.getpid = lambda: 1
program.run = lambda _: os.kill(own, signal.SIGTERM) or time.sleep(60)
entry.main()
"""


def test_sigterm_during_startup_exits_143() -> None:
    assert subprocess.run([sys.executable, "-c", SIGNALLED]).returncode == 128 + 15
