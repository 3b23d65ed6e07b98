"""The watchdog that stops an application whose runner is killed."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import Child
from tests.support.waiting import eventually
from weft_instance.runner import process_tree, tether


@pytest.mark.parametrize("missing", ["", "shell", "python"])
def test_watchdog_process_ignores_signals_and_stops_app_when_its_stdin_closes(missing, monkeypatch):
    if missing == "shell":
        monkeypatch.setattr(tether, "SHELL", "/no/sh")
    if missing == "python":  # uninstalled while the application ran
        monkeypatch.setattr(sys, "executable", "/no/python")
    with Child(["sleep", "60"], process_group=0) as application:
        command = tether.command(application.pid, signal.SIGUSR1, 30.0)
        with Child(command, stdin=subprocess.PIPE) as waiting:
            eventually(lambda: is_deaf(waiting.pid), "the tether waits")
            waiting.terminate()
            assert application.exit_code is None
            assert ("python" in Path(f"/proc/{waiting.pid}/exe").readlink().name) == (missing == "shell")
            waiting.communicate()
        assert application.wait(30) == -signal.SIGUSR1


def is_deaf(pid):
    """All signals are also blocked for a moment during exec. Python ignores SIGPIPE only after that."""
    if not process_tree.ignores_signal(pid, signal.SIGPIPE):
        return False
    blocks_all = signal.SIGRTMAX in process_tree._handled_signals(pid)
    return blocks_all or process_tree.ignores_signal(pid, signal.SIGTERM)
