"""The virtual clock, the leak check and the process harness do what the other tests rely on."""

import asyncio
import signal
import subprocess
import sys
import threading
import time

import pytest

from tests.support.cases import for_each
from tests.support.forking import WEFT
from tests.support.processes import Child, children, has_ended
from tests.support.real_processes.released import released_source
from tests.support.sources import PROJECT
from tests.support.waiting import eventually


async def test_virtual_clock_skips_sleeps_and_ignores_blocking(virtual_clock):
    began = time.time()
    await asyncio.sleep(86_400)
    time.sleep(0.05)  # noqa: ASYNC251 - as on a busy machine
    assert time.time() - began == pytest.approx(86_400, abs=0.01)


async def test_virtual_clock_does_not_skip_ahead_while_threads_are_running():
    async with asyncio.timeout(60):
        await asyncio.to_thread(time.sleep, 0.02)
        done = asyncio.Event()
        threading.Timer(0.02, asyncio.get_running_loop().call_soon_threadsafe, [done.set]).start()
        assert await done.wait()


@pytest.mark.parametrize("can_jump", [True, False])
async def test_virtual_clock_time_limit_fails_when_sleep_exceeds_it(virtual_clock, can_jump):
    if not can_jump:
        virtual_clock.use_real_time()
    with pytest.raises(AssertionError, match="the limit is"), virtual_clock.within(0.001):
        await asyncio.sleep(0.002)


def test_loop_over_cases_names_each_that_fails():
    @for_each(range(4))
    def test_is_even(number):
        assert number % 2 == 0

    with pytest.raises(ExceptionGroup, match="these cases fail: 1, 3"):
        test_is_even()


LEAK = """
import socket

def test_leaks():
    cycle = [socket.socket()]
    cycle.append(cycle)

def test_next():
    pass
"""


@pytest.mark.system
def test_resource_leak_fails_the_test_that_caused_it(tmp_path):
    (tmp_path / "test_leak.py").write_text(LEAK)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-Werror::ResourceWarning",
        "-ptests.support.plugins.leaks",
        tmp_path,
    ]
    said = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True).stdout
    assert "ERROR at teardown of test_leaks" in said and "2 passed, 1 error" in said


def test_forked_command_output_and_exit_code_are_captured(tmp_path):
    assert Child([*WEFT, "nonsense"], tmp_path / "log").wait() == 2
    assert "No such command" in (tmp_path / "log").read_text()


DEAF = ["sh", "-c", "trap '' TERM; sleep 600 & echo deaf; wait"]


def test_error_in_with_block_stops_the_child_and_shows_its_log(tmp_path):
    command = ["sh", "-c", "echo the reason; exec sleep 600"]
    with pytest.raises(KeyError) as failure, Child(command, tmp_path / "log") as child:
        eventually(child.said, "it speaks", child=child)
        raise KeyError
    assert child.exit_code == -signal.SIGTERM
    assert failure.value.__notes__ == [f"--- the end of {tmp_path}/log:\nthe reason\n"]


def test_child_that_ignores_sigterm_fails_the_test_and_dies_with_its_children(tmp_path):
    with Child(DEAF, tmp_path / "log") as child:
        eventually(child.said, "it is deaf", child=child)
        (sleeper,) = children(child.pid)
        with pytest.raises(subprocess.TimeoutExpired):
            child.stop(0.01)
        assert child.exit_code == -signal.SIGKILL
    eventually(lambda: has_ended(sleeper), "its child has ended")


def test_child_that_is_not_graceful_gets_no_sigterm():
    with Child(["sleep", "600"], graceful=False) as child:
        pass
    assert child.exit_code == -signal.SIGKILL


STARTER = """
from tests.support.real_processes.dev import running_dev
with running_dev() as dev:
    print(dev.process.pid, flush=True)
    input()
"""


@pytest.mark.system
def test_forked_process_dies_with_its_parent():
    how = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "cwd": PROJECT}
    with Child([sys.executable, "-c", STARTER], **how) as starter:
        pid = int(starter.stdout.readline())
        starter.kill()
    eventually(lambda: has_ended(pid), "it has ended")


def test_missing_previous_release_fails_instead_of_skipping_in_ci(tmp_path, monkeypatch):
    monkeypatch.setenv("WEFT_REQUIRE_PEERS", "1")
    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception)) as outcome:
        released_source(tmp_path, "0" * 40)
    assert outcome.type is pytest.fail.Exception
