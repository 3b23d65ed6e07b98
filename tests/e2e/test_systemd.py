"""The units in systemd/, started by a real systemd: READY, watchdog, credentials, reload, hardening."""

import json
import os
import subprocess
import sys
import tempfile
import textwrap
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines.nspawn_container import Booted
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("systemd-nspawn"), pytest.mark.peer("debootstrap")]
WEB = "weft-sidecar@web-1"
SERVER_TOML = "bootstrap_expect = 1\n"
AGENT_TOML = 'servers = ["127.0.0.1:8501"]\nhttp_port = 9500\ndns_port = 9600\nnode_name = "vm1"\n'


@pytest.fixture(scope="module")
def machine(weft_tree: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Booted]:
    there = Booted(weft_tree, tmp_path_factory.mktemp("booted") / "nspawn.log")
    yield there
    there.close()


@pytest.fixture(scope="module")
def cluster(machine: Booted) -> Booted:
    """A server, by its unit, and access to it in the environment file /root/env."""
    with tempfile.TemporaryDirectory() as folder:
        for words in (["tls", "ca", "create"], ["tls", "cert", "create", "--address", "127.0.0.1"]):
            command = [sys.executable, "-m", "weft", *words]
            subprocess.run(
                command,
                cwd=folder,
                check=True,
                stdout=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": "/"},
            )
        names = {"ca": "weft-server-ca", "cert": "dc1-server-0", "key": "dc1-server-0-key"}
        for name, file in names.items():
            machine.write(f"/etc/weft/server/{name}.pem", (Path(folder) / f"{file}.pem").read_text(), "0600")
    machine.run("sh", "-c", "umask 077; head -c 32 /dev/urandom | base64 > /etc/weft/server/ca.key")
    machine.write("/etc/weft/server.toml", SERVER_TOML)
    machine.start("weft-server")
    made = ""

    def bootstrapped() -> str:
        """ "" until there is a leader that knows what all servers can do."""
        nonlocal made
        made = made or machine.run("/opt/weft/bin/weft", "acl", "bootstrap", "--format", "json", check=False)
        return made

    eventually(bootstrapped, "the cluster takes its first token")
    machine.write("/root/token", json.loads(made)["SecretID"], "0600")
    return machine


def weft(machine: Booted, *words: str) -> str:
    return machine.run("/opt/weft/bin/weft", *words, "--token-file", "/root/token")


@pytest.fixture(scope="module")
def sidecar(cluster: Booted) -> Booted:
    credential = "/etc/weft/sidecars/web-1.credential"
    cluster.write("/etc/weft/sidecars/web-1.env", "WEFT_ADMIN_ADDRESS=127.0.0.1:19000\n")
    weft(
        cluster,
        "services",
        "register",
        "--name",
        "web",
        "--port",
        "8080",
        "--sidecar",
        "--credential",
        credential,
    )
    cluster.start(WEB)
    return cluster


def journal(machine: Booted) -> str:
    return machine.run("journalctl", "--no-pager", "-u", WEB)


def is_ready(machine: Booted) -> bool:
    fetch = "import urllib.request; urllib.request.urlopen('http://127.0.0.1:19000/ready', timeout=5)"
    return machine.run("sh", "-c", f'python3 -c "{fetch}" 2>/dev/null && echo ready', check=False) == "ready"


def test_server_unit_serves_api_as_its_own_user_once_active(cluster: Booted) -> None:
    assert cluster.shows("weft-server", "ActiveState") == "active"
    assert "web" not in weft(cluster, "catalog", "services")
    pid = cluster.shows("weft-server", "MainPID")
    assert cluster.run("stat", "-c", "%U", f"/proc/{pid}") == "weft-server"
    assert cluster.run("stat", "-c", "%a", "/var/lib/private/weft-server") == "700"


def test_documented_drop_in_supplies_management_token(cluster: Booted) -> None:
    page = (PROJECT / "docs" / "operating" / "install.md").read_text()
    drop_in = page[page.index("    [Service]") :].partition("\n\n")[0]
    cluster.write("/etc/weft/server/management-token", f"{uuid.uuid4()}\n", "0600")
    cluster.write("/etc/systemd/system/weft-server.service.d/token.conf", textwrap.dedent(drop_in))
    cluster.run("systemctl", "daemon-reload")
    cluster.run("systemctl", "restart", "weft-server")
    ask = ("/opt/weft/bin/weft", "acl", "token", "list", "--token-file", "/etc/weft/server/management-token")
    eventually(lambda: cluster.run(*ask, check=False), "the operator's own token is taken")


def test_agent_unit_joins_cluster_with_join_token(cluster: Booted) -> None:
    cluster.write("/etc/weft/join-token", weft(cluster, "join-token", "create", "--node", "vm1"), "0600")
    cluster.write("/etc/weft/agent.toml", AGENT_TOML)
    cluster.start("weft-agent")
    assert "vm1" in weft(cluster, "operator", "agents"), "it has joined when its unit is ready"
    eventually(lambda: "vm1" in weft(cluster, "catalog", "nodes"), "it tells of its node")


def test_only_configured_group_can_use_agent_socket(cluster: Booted) -> None:
    path = "/run/weft-agent/http.sock"
    cluster.run("groupadd", "--system", "weft-api")
    cluster.run("mkdir", "-p", "/etc/systemd/system/weft-agent.service.d")
    cluster.write("/etc/systemd/system/weft-agent.service.d/group.conf", "[Service]\nGroup=weft-api\n")
    cluster.write("/etc/weft/agent.toml", f'{AGENT_TOML}http_socket = "{path}"\n')
    cluster.run("sh", "-c", "systemctl daemon-reload && systemctl restart weft-agent")
    ask = f"/opt/weft/bin/weft catalog services --http-addr unix://{path} 2>&1 && echo served"

    def as_group(group: str) -> str:
        who = ("setpriv", "--reuid=nobody", f"--regid={group}", "--clear-groups")
        return cluster.run(*who, "env", "HOME=/nonexistent", "sh", "-c", ask, check=False)

    assert "served" in as_group("weft-api")
    assert "may not connect" in as_group("nogroup")


def test_systemctl_reload_hot_restarts_sidecar(sidecar: Booted) -> None:
    """The successor is the main process, a child of systemd's, and ends in order when it is stopped."""
    assert is_ready(sidecar)
    before = sidecar.shows(WEB, "MainPID")
    sidecar.run("systemctl", "reload", WEB)
    eventually(lambda: sidecar.shows(WEB, "MainPID") != before, "another main process")
    eventually(lambda: not sidecar.run("sh", "-c", f"ls -d /proc/{before} || true"), "the old one ends")
    assert sidecar.shows(WEB, "ActiveState") == "active" and sidecar.shows(WEB, "NRestarts") == "0"
    assert is_ready(sidecar)
    pid = sidecar.shows(WEB, "MainPID")
    assert sidecar.run("sh", "-c", f"grep PPid /proc/{pid}/status").split()[1] == "1"
    sidecar.run("systemctl", "restart", WEB)
    eventually(lambda: '"event":"stopped"' in journal(sidecar).replace(" ", ""), "the journal has its end")
    assert "Failed with result" not in journal(sidecar)
    assert is_ready(sidecar)


def test_systemctl_reload_rereads_env_file_and_reports_failed_hot_restart(sidecar: Booted) -> None:
    settings = "/etc/weft/sidecars/web-1.env"
    before = sidecar.shows(WEB, "MainPID")
    sidecar.write(settings, "WEFT_ADMIN_ADDRESS=127.0.0.1:8500\n")  # the server's
    reload = f"systemctl reload {WEB} 2>/dev/null || echo failed"
    assert sidecar.run("sh", "-c", reload) == "failed"
    assert sidecar.shows(WEB, "MainPID") == before and is_ready(sidecar)
    eventually(lambda: "failed to replace the sidecar" in journal(sidecar), "the journal says so")
    sidecar.write(settings, "WEFT_ADMIN_ADDRESS=127.0.0.1:19000\nWEFT_DRAIN_TIMEOUT=5\n")
    sidecar.run("systemctl", "reload", WEB)
    after = sidecar.shows(WEB, "MainPID")
    assert after != before and is_ready(sidecar)
    assert (
        "WEFT_DRAIN_TIMEOUT=5" in sidecar.run("sh", "-c", f"tr '\\0' '\\n' < /proc/{after}/environ").split()
    )
    eventually(lambda: not sidecar.run("sh", "-c", f"ls -d /proc/{before} || true"), "the old one ends")
    sidecar.write(settings, "WEFT_ADMIN_ADDRESS=127.0.0.1:19000\n")
    sidecar.run("systemctl", "reload", WEB)
    assert sidecar.shows(WEB, "ActiveState") == "active" and sidecar.shows(WEB, "NRestarts") == "0"


def test_unit_hardening_is_applied(sidecar: Booted) -> None:
    pid = sidecar.shows(WEB, "MainPID")
    status = dict(line.split(":", 1) for line in sidecar.run("cat", f"/proc/{pid}/status").splitlines())
    assert status["NoNewPrivs"].strip() == "1" and status["Seccomp"].strip() == "2"
    assert int(status["CapBnd"], 16) == int(status["CapEff"], 16) == 0
    mounts = sidecar.run("cat", f"/proc/{pid}/mountinfo").splitlines()
    root = next(line for line in mounts if line.split()[4] == "/")
    assert root.split()[5].startswith("ro")
    assert any("/run/credentials/weft-sidecar@web-1.service" in line for line in mounts)


def test_watchdog_restarts_hung_sidecar(sidecar: Booted) -> None:
    drop_in = f"/etc/systemd/system/{WEB}.service.d/watchdog.conf"
    sidecar.write(drop_in, "[Service]\nWatchdogSec=3s\nTimeoutAbortSec=1s\n")
    sidecar.run("systemctl", "daemon-reload")
    sidecar.run("systemctl", "restart", WEB)
    before = sidecar.shows(WEB, "MainPID")
    time.sleep(4.0)  # longer than the watchdog: it is fed
    assert sidecar.shows(WEB, "MainPID") == before
    sidecar.run("sh", "-c", f"kill -STOP {before}")
    eventually(lambda: sidecar.shows(WEB, "NRestarts") == "1", "the watchdog bites")
    eventually(lambda: is_ready(sidecar), "it serves again")


def test_units_stop_cleanly(sidecar: Booted) -> None:
    for unit in (WEB, "weft-server"):
        sidecar.run("systemctl", "stop", unit)
        assert sidecar.shows(unit, "Result") == "success"
