"""Definition files of real processes: read at the start, on SIGHUP, when asked, and when they change."""

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.forking import WEFT
from tests.support.real_processes.agents import Agent, make_agent, running_agents
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.servers import LoopbackServers, prepare, running_servers
from tests.support.waiting import eventually

WEB = 'service { name = "web" port = 80 check { id = "beat" ttl = "600s" status = "passing" } }'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackServers]:
    with running_servers(tmp_path_factory.mktemp("cluster"), 1) as found:
        yield found


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    found = tmp_path / "definitions"
    found.mkdir()
    (found / "web.hcl").write_text(WEB)
    return found


@pytest.fixture
def agent(cluster: LoopbackServers, folder: Path) -> Iterator[Agent]:
    token = ("--definitions-token-file", str(cluster.folder / "token"))
    with running_agents(cluster, 1, "--config-dir", str(folder), *token) as (found,):
        for left_over in found.services() - {"web"}:  # the tests share the agent's data directory
            found.ok("PUT", f"/v1/agent/service/deregister/{left_over}")
        yield found


def in_catalog(cluster: LoopbackServers) -> set[str]:
    return set(cluster.servers[0].ok("GET", "/v1/catalog/services")) - {"consul"}


def test_added_definition_files_sync_to_catalog(cluster: LoopbackServers, agent: Agent, folder: Path) -> None:
    eventually(lambda: in_catalog(cluster) == {"web"}, "defined at the start")
    assert agent.ok("GET", "/v1/health/service/web?passing")
    (folder / "api.json").write_text(json.dumps({"service": {"name": "api", "port": 81}}))
    eventually(lambda: in_catalog(cluster) == {"web", "api"}, "a new file")


def test_reload_responds_after_changes_are_applied(agent: Agent, folder: Path) -> None:
    (folder / "web.hcl").write_text(WEB.replace("80", "90"))
    agent.ok("PUT", "/v1/agent/reload")
    assert agent.ok("GET", "/v1/agent/service/web")["Port"] == 90
    (folder / "web.hcl").write_text(WEB.replace("80", "many"))
    status, _, body = agent.call("PUT", "/v1/agent/reload")
    assert status == 400
    assert b"web.hcl" in body
    assert agent.ok("GET", "/v1/agent/service/web")["Port"] == 90


def test_sighup_reloads_and_agent_survives_invalid_file(agent: Agent, folder: Path) -> None:
    file = folder / "web.hcl"
    file.write_text("service {")
    agent.signal(signal.SIGHUP)
    eventually(lambda: "reload failed; keeping the old settings" in agent.said(), "it says why not")
    assert agent.services() == {"web"}
    file.write_text(WEB.replace("web", "shop"))
    agent.signal(signal.SIGHUP)
    eventually(lambda: "shop" in agent.services(), "reloaded")


def test_file_that_is_empty_during_a_reload_and_a_restart_revokes_nothing(
    cluster: LoopbackServers, agent: Agent, folder: Path
) -> None:
    def rows() -> list[tuple[str, int]]:
        checks = cluster.servers[0].ok("GET", "/v1/health/checks/web")
        return [(row["CheckID"], row["CreateIndex"]) for row in checks]

    agent.ok("PUT", "/v1/agent/service/maintenance/web?enable=true")
    eventually(lambda: len(rows()) == 2, "the servers know of the maintenance")
    before = rows()
    (folder / "web.hcl").write_text("")
    agent.ok("PUT", "/v1/agent/reload")
    agent.kill()
    agent.start()
    (folder / "moved.hcl").write_text(WEB + 'service { name = "api" }')
    eventually(lambda: in_catalog(cluster) == {"web", "api"}, "the file is loaded")
    assert rows() == before
    agent.ok("PUT", "/v1/agent/service/maintenance/web?enable=false")


def test_file_deleted_while_agent_is_down_deregisters_service(
    cluster: LoopbackServers, agent: Agent, folder: Path
) -> None:
    agent.ok("PUT", "/v1/agent/service/register", {"Name": "by-api"})
    eventually(lambda: in_catalog(cluster) == {"web", "by-api"}, "both are told")
    agent.kill()
    (folder / "web.hcl").unlink()
    agent.start()
    eventually(lambda: in_catalog(cluster) == {"by-api"}, "the file's is gone, the API's stays")


def test_invalid_file_fails_startup_with_file_name(
    cluster: LoopbackServers, folder: Path, tmp_path: Path
) -> None:
    (folder / "web.hcl").write_text('service { name = "web" prot = 80 }')
    agent = make_agent(cluster, "wrong", "--config-dir", str(folder))
    agent.folder = tmp_path
    agent.launch()
    assert agent.process is not None
    assert agent.process.wait(20) == 2
    assert f'weft: {folder}/web.hcl: service "web": unknown field "prot"' in agent.said()


def test_weft_dev_reads_definitions(folder: Path) -> None:
    with running_dev("--config-file", str(folder / "web.hcl")) as dev:
        assert [row["Service"]["Port"] for row in dev.passing("web")] == [80]
        (folder / "web.hcl").write_text(WEB.replace("80", "81"))
        eventually(lambda: dev.passing("web")[0]["Service"]["Port"] == 81, "the change is noticed")


@pytest.mark.long
def test_a_server_reads_definitions_of_its_own_machine(folder: Path, tmp_path: Path) -> None:
    cluster = prepare(tmp_path)
    server = cluster.add("--config-dir", str(folder), "--bootstrap-expect", "1")
    try:
        server.start()
        cluster.when_ready()
        eventually(lambda: in_catalog(cluster) == {"web"}, "defined once there is a leader")
        server.stop()
        (folder / "web.hcl").unlink()
        server.start()
        eventually(lambda: in_catalog(cluster) == set(), "gone with its file, though the log had it")
    finally:
        cluster.close()


def test_toml_options_and_definition_files_can_be_combined(folder: Path, tmp_path: Path) -> None:
    (tmp_path / "dev.toml").write_text('node_name = "of-toml"\n')
    flags = ("--config-file", str(tmp_path / "dev.toml"), "--config-file", str(folder / "web.hcl"))
    with running_dev(*flags) as dev:
        assert [row["Node"]["Node"] for row in dev.passing("web")] == ["of-toml"]
    (tmp_path / "dev.toml").write_text("nodename = 1\n")
    done = subprocess.run([*WEFT, "dev", *flags], capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, "is it node_name?" in done.stderr) == (2, True)
