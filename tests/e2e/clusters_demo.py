"""Runs cluster-compose/demo.sh, and reads its figures."""

import contextlib
import os
import re
import signal
import subprocess
from pathlib import Path

from tests.support.processes import Child
from tests.support.sources import PROJECT

DEMO = str(PROJECT / "cluster-compose" / "demo.sh")
STORY_S = 900.0  # about two minutes on an idle machine
MEMORY_MIB_MAX = 1536


def tell(command: list[str], folder: Path, steps: int) -> str:
    """What the demo said. It has verified all steps, and left no file in `folder`."""
    with Child(
        command,
        env={**os.environ, "TMPDIR": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as demo:
        try:
            said, _ = demo.communicate(timeout_s=STORY_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(demo.pid, signal.SIGKILL)
    print(said, *(log.read_text() for log in folder.glob("*.log")))
    assert demo.exit_code == 0, said[-2000:]
    assert len(re.findall(r"^\d\. ", said, re.MULTILINE)) == steps
    assert "✓ the servers talk through both gateways" in said
    assert re.search(r"First call across clusters: \d+ s", said)
    (memory,) = re.findall(r"Memory of all \w+: (\d+) MiB", said)
    assert 0 < int(memory) < MEMORY_MIB_MAX
    assert not list(folder.iterdir())
    return said
