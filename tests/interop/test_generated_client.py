"""A client that openapi-python-client makes from a running cluster's document manages it through an agent."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.plugins import own_network
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import TOKEN, running_servers

pytestmark = pytest.mark.long
GENERATOR = "openapi-python-client==0.29.1"
NOT_JSON = ["GET /v1/mesh/tap/{service}", "GET /v1/snapshot"]  # it knows neither NDJSON nor gzip
USER = Path(__file__).with_name("generated_client") / "manage.py"


def test_a_generated_client_manages_a_token_and_an_intention(tmp_path):
    programs = tmp_path / "venv" / "bin"

    def run(*command):
        environment = {**os.environ, "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}", "PYTHONPATH": "."}
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600
        )
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout + done.stderr

    run(sys.executable, "-m", "venv", "venv")
    with own_network.outside():
        run(programs / "pip", "install", "--quiet", "--disable-pip-version-check", GENERATOR)
    with running_servers(tmp_path, 1) as cluster, running_agents(cluster, 1) as (agent,):
        (tmp_path / "weft.json").write_bytes(agent.call("GET", "/v1/openapi.json", token="")[2])
        said = run(programs / "openapi-python-client", "generate", "--path=weft.json", "--meta=none")
        assert (re.findall(r"WARNING parsing (\S+ \S+)", said), said.count("Unsupported content_type")) == (
            NOT_JSON,
            2,
        ), said
        assert "Unable to" not in said, said
        before = agent.ok("GET", "/v1/acl/tokens")
        run(programs / "python", USER, f"http://{agent.told['http']}", TOKEN)
        assert agent.ok("GET", "/v1/acl/tokens") == before
        assert len(agent.ok("GET", "/v1/mesh/changes?kind=service-intentions")) == 3
