"""A server or an agent handles its signals before it says that it is ready."""

import subprocess
import sys

PROGRAM = """
import asyncio, signal
from weft.kernel.aio import Tasks
from weft_cli.daemon import serve

class Process:
    def __init__(self):
        self.tasks, self.leaving = Tasks(), asyncio.Event()
        self.wait_failed, self.close = asyncio.Event().wait, self.tasks.close

    async def reload(self):
        print("reloaded")
        self.leaving.set()

async def start():
    return Process()

serve(start, lambda _: signal.raise_signal(signal.SIGHUP), None)
"""


def test_sighup_immediately_after_ready_triggers_reload():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=60) == "reloaded\n"
