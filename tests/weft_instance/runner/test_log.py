"""The runner's log never holds the runner up."""

import os
import subprocess
import sys

IN_THE_BACKGROUND = """
import fcntl, os, signal, termios
from weft_instance.runner.log import write_line
fcntl.ioctl(2, termios.TIOCSCTTY, 0)
modes = termios.tcgetattr(2)
modes[3] |= termios.TOSTOP
termios.tcsetattr(2, termios.TCSANOW, modes)
if not os.fork():
    os.setpgid(0, 0)
    signal.signal(signal.SIGTTOU, lambda *_: os._exit(1))
    write_line("written", "info")
    os._exit(0)
raise SystemExit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_line_is_written_while_another_group_has_a_terminal_with_tostop():
    screen, terminal = os.openpty()
    with os.fdopen(screen, "rb", buffering=0) as shown, os.fdopen(terminal, "wb") as stderr:
        command = [sys.executable, "-c", IN_THE_BACKGROUND]
        subprocess.run(command, stderr=stderr, start_new_session=True, check=True, timeout=60)
        assert shown.read(7) == b"written"
