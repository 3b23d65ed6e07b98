"""Three cells of the table on real processes. `make faults` runs all of them."""

import subprocess
import sys

import pytest

from tests.support.machines.isolated import can_isolate
from tests.support.sources import PROJECT

CELLS = ("leader-hung-disk", "agent-frozen", "sidecar-stuck-log")


@pytest.mark.heavy
@pytest.mark.peer("cc", "unshare", "nsenter", "ip", "ss", "nft")
def test_mesh_survives_hung_leader_frozen_agent_and_stuck_sidecar_log(tmp_path):
    if not can_isolate():
        pytest.skip("this user cannot make namespaces")
    command = [sys.executable, "-m", "tests.faults", "--seconds=8", f"--logs={tmp_path}", *CELLS]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=900)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert all(f"{it}: ok" in done.stdout for it in CELLS)
