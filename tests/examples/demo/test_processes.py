"""No child outlives its starter, however that ends."""

import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from examples.demo.processes import ROOT, Child, Processes
from tests.support import processes as harness
from tests.support.waiting import eventually, until

SLEEP = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(600)"]
DEAF = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
STUBBORN = [sys.executable, "-c", DEAF + SLEEP[2]]
STARTER = """
import sys, time
from collections.abc import Callable
from pathlib import Path
from examples.demo.processes import Processes
child = Processes(Path(sys.argv[1])).start("child", [sys.executable, "-c", "import time; time.sleep(600)"])
print(child.pid, flush=True)
time.sleep(600)
"""


def said_up(child: Child) -> Callable[[], bool]:
    return lambda: "up" in child.said()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
async def test_child_dies_with_its_parent(tmp_path: Path, number: signal.Signals) -> None:
    with harness.Child(
        [sys.executable, "-c", STARTER, tmp_path], cwd=ROOT, stdout=subprocess.PIPE
    ) as starter:
        child = int(starter.stdout.readline())
        assert not harness.has_ended(child)
        starter.signal(number)
        starter.wait()
    await until(lambda: harness.has_ended(child), "the child has ended")


def test_child_outlives_thread_that_started_it(tmp_path: Path) -> None:
    with Processes(tmp_path) as processes:
        asking = threading.Thread(
            target=lambda: eventually(said_up(processes.start("child", SLEEP)), "it runs")
        )
        asking.start()
        asking.join()
        with pytest.raises(subprocess.TimeoutExpired):
            processes._children[0].wait(0.3)


async def test_stop_terminates_all_children_and_reports_unclean_exits(tmp_path: Path) -> None:
    processes = Processes(tmp_path, stop_grace_s=0.2)
    polite = processes.start("polite", SLEEP)
    stubborn = processes.start("stubborn", STUBBORN)
    await until(lambda: "up" in polite.said() and "up" in stubborn.said(), "both run")
    unclean = processes.stop()
    assert sorted(unclean) == [f"polite ({-signal.SIGTERM})", f"stubborn ({-signal.SIGKILL})"]
    assert harness.has_ended(polite.pid) and harness.has_ended(stubborn.pid)


async def test_exited_child_is_reported_with_its_output(tmp_path: Path) -> None:
    with Processes(tmp_path) as processes:
        child = processes.start("brief", [sys.executable, "-c", "print('why'); raise SystemExit(3)"])
        assert child.wait(60) == 3
        assert processes.died() == [child]
        assert child.said() == "why\n"
