"""A slow step shows on a terminal, leaves no trace there, and never reaches a pipe."""

import io
import os
import select
import sys
import termios
import threading
import tty
from contextlib import contextmanager

import pytest

from weft.api_client.client import ApiClient, ApiError
from weft_cli.program import run
from weft_cli.views import progress
from weft_cli.views.output import say
from weft_cli.views.progress import ERASE, working

HANG_S = 20
END = "<end>"


class Screen:
    def __init__(self, descriptor):
        self.descriptor = descriptor
        self.received = ""

    def wait_for(self, text):
        while text not in self.received:
            assert select.select([self.descriptor], [], [], HANG_S)[0], self.received
            self.received += os.read(self.descriptor, 4096).decode()

    def lines(self):
        """What is left to see."""
        return [line.rpartition(ERASE)[2] for line in self.received.removesuffix(END).split("\n")]


@pytest.fixture
def terminal(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(progress, "DELAY_S", 0)
    monkeypatch.setattr(progress, "REDRAW_S", 0.005)

    @contextmanager
    def attached(streams=("stdout", "stderr"), columns=80):
        ours, theirs = os.openpty()
        tty.setraw(theirs)
        termios.tcsetwinsize(theirs, (24, columns))
        with os.fdopen(ours, "rb"), os.fdopen(theirs, "w") as file, monkeypatch.context() as patch:
            for name in ("stdout", "stderr"):
                patch.setattr(sys, name, file if name in streams else io.StringIO())
            yield (screen := Screen(ours))
            print(END, end="", file=file, flush=True)
            screen.wait_for(END)

    return attached


def test_innermost_step_shows_and_only_the_output_stays(terminal):
    with terminal() as screen, working("Planning"):
        screen.wait_for(" Planning (")
        say("a result")
        with working("Writing") as reword:
            screen.wait_for(" Writing (")
            say("warning: a doubt", err=True)
            reword("3 left")
            screen.wait_for(" 3 left (")
    assert screen.lines() == ["a result", "warning: a doubt", ""]


def test_line_is_escaped_and_fits_the_terminal(terminal):
    with terminal(columns=20) as screen, working("a\n" + "b" * 100):
        screen.wait_for("bbb")
    assert max(map(len, screen.received.split(ERASE))) == 19
    assert screen.lines() == [""]


def test_quick_step_shows_nothing(terminal, monkeypatch):
    monkeypatch.setattr(progress, "DELAY_S", 3600)
    with terminal() as screen, working("Planning"):
        say("a result")
    assert screen.received == f"a result\n{END}"


@pytest.mark.parametrize(
    ("streams", "kind"), [(["stdout"], "xterm"), (["stderr"], "xterm"), (["stdout", "stderr"], "dumb")]
)
def test_nothing_is_drawn_unless_both_streams_are_a_capable_terminal(terminal, monkeypatch, streams, kind):
    monkeypatch.setenv("TERM", kind)
    with terminal(streams) as screen, working("Planning") as reword:
        reword("Writing")
        assert "progress" not in {thread.name for thread in threading.enumerate()}
    assert screen.received == END


def test_plan_shows_its_step_and_erases_it_before_an_error(terminal, monkeypatch, tmp_path):
    def refuse(*_arguments, **_options):
        screen.wait_for(" Planning 1 entry (")
        raise ApiError(500, "No cluster leader")

    monkeypatch.setattr(ApiClient, "call", refuse)
    (tmp_path / "web.json").write_text('{"Kind": "service-defaults", "Name": "web"}')
    with terminal() as screen:
        assert run(["plan", str(tmp_path)]) == 1
    assert screen.lines() == ["weft: the registry refused (500): No cluster leader", ""]
