"""Small programs for tests of a supervisor, and a terminal to run them in."""

import os
import select
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

from tests.support.processes import Child

DEADLINE_S = 60
_FRESH = ("env", "--default-signal")  # the tests may run under nohup, or in the background of a script

SERVER = """
import os, signal, socket, sys, time
def say(text): os.write(1, f"{text}\\n".encode())
def stop(number, _):
    time.sleep(float(os.environ.get("STOP_S", 0)))
    say(f"stopped by {signal.Signals(number).name}")
    sys.exit(int(os.environ.get("CODE", 0)))
for name in ("TERM", "INT"):
    signal.signal(signal.Signals["SIG" + name], stop)
for name in ("HUP", "USR1", "USR2", "QUIT", "WINCH", "TTIN"):
    signal.signal(signal.Signals["SIG" + name], lambda number, _: say(signal.Signals(number).name))
host, port = sys.argv[1:] or ("127.0.0.1", 0)
server = socket.create_server((host, int(port)), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
server.settimeout(0.1)  # Python runs a handler only between two calls
say("begun")
while True:
    try:
        with server.accept()[0] as connection:
            say("connection")
            connection.sendall(b"hello\\n")
    except TimeoutError:
        pass
"""
"""Says what happens to it. Its arguments are a host and a port."""


def server(*where):
    return [sys.executable, "-ISc", SERVER, *map(str, where)]


def behind(script, command, shell="sh"):
    """`command` as "$@" of a start script."""
    return [shell, "-c", script, shell, *command]


class Output:
    """What a program writes to a descriptor."""

    def __init__(self, descriptor):
        self.descriptor = descriptor
        self.text = ""
        self._seen = 0

    def expect(self, wanted):
        """Waits for the next appearance of the text."""
        ends = time.monotonic() + DEADLINE_S
        while (at := self.text.find(wanted, self._seen)) < 0:
            assert self._read(ends), f"no {wanted!r} in:\n{self.text}"
        self._seen = at + len(wanted)

    def whole(self):
        """Returns when the last process has closed its end."""
        ends = time.monotonic() + DEADLINE_S
        while self._read(ends):
            pass
        return self.text

    def _read(self, ends):
        assert select.select([self.descriptor], [], [], max(0, ends - time.monotonic()))[0], self.text
        more = os.read(self.descriptor, 65536)
        self.text += more.decode(errors="replace")
        return bool(more)


@contextmanager
def started(command, **how):
    """The process, and its standard output and error."""
    how = {"stdin": subprocess.DEVNULL, "start_new_session": True, **how}
    with Child([*_FRESH, *command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **how) as process:
        yield process, Output(process.stdout.fileno())


class Terminal(Output):
    def type(self, keys):
        os.write(self.descriptor, keys.encode())


@contextmanager
def shell_in_terminal():
    """An interactive bash with the prompt `ready>`."""
    master, slave = os.openpty()
    login = "import os; os.login_tty(0); os.execlp('bash', 'bash', '--norc', '--noediting', '-ib')"
    environment = os.environ | {"PS1": "ready>", "HISTFILE": "", "LC_ALL": "C"}
    with Child([*_FRESH, sys.executable, "-ISc", login], stdin=slave, env=environment) as shell:
        try:
            terminal = Terminal(master)
            terminal.expect("ready>")
            yield terminal
        finally:
            shell.signal(signal.SIGHUP)
            os.close(master)
            os.close(slave)
            shell.wait()
