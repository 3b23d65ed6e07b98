"""A process does not load the parts that only another kind of process uses."""

import subprocess
import sys

import pytest

# Together they take 15 MB.
ONLY_IN_A_SERVER = {
    *("registry.acme", "registry.backup", "registry.measurements", "registry.peering", "registry.push"),
    *("registry.rollouts", "registry.rpc", "registry.raft.node", "registry.replica.driver"),
    *("registry.api.routes", "registry.api.acl", "registry.api.changes", "registry.api.connect"),
    *("registry.api.mesh", "registry.changes.plan", "registry.mesh.compile", "registry.observe.aggregator"),
    *("registry.processes.settings", "registry.ui.picture"),
}


def modules_after_import(*names: str) -> set[str]:
    code = f"import sys, {', '.join(names)}; print(*sys.modules)"
    return set(subprocess.check_output([sys.executable, "-c", code], text=True).split())


def test_agent_does_not_import_the_code_of_servers() -> None:
    loaded = modules_after_import("weft_cli.commands.agent", "registry.processes.agent")
    assert not loaded & ONLY_IN_A_SERVER


@pytest.mark.system
def test_server_imports_all_that_an_agent_leaves_out_but_not_etcd() -> None:
    loaded = modules_after_import("registry.processes.server")
    assert not ONLY_IN_A_SERVER - loaded
    assert "registry.replica.etcd" not in loaded
