"""The end of a process is noticed where a container forbids pidfds."""

import asyncio
import errno
import os
import subprocess

import pytest

from tests.support.processes import Child
from weft.host import programs

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def refused_pidfds(monkeypatch):
    def refuse(_pid):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(programs, "pidfd_open", refuse)
    monkeypatch.setattr(programs, "POLL_S", 0.001)


async def test_end_of_a_child_is_noticed_and_leaves_its_exit_code():
    with Child(["sh", "-c", "read line; exit 7"], stdin=subprocess.PIPE) as child:
        waiting = asyncio.ensure_future(programs.wait_for_exit(child.pid))
        await asyncio.sleep(0)
        assert not waiting.done()
        child.stdin.close()
        await asyncio.wait_for(waiting, 20)
        assert child.wait(20) == 7
    await asyncio.wait_for(programs.wait_for_exit(child.pid), 20)


async def test_running_process_of_another_parent_is_waited_for():
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(programs.wait_for_exit(os.getppid()), 0.01)
