"""One server that denies by default and one agent, for all tests of a module."""

import pytest

from tests.e2e.connect.machine import Machine
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.servers import running_servers


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_servers(tmp_path_factory.mktemp("site"), 1) as cluster:
        agent = joining_agent(cluster, "vm", "--xds-port", str(free_port()))
        agent.start()
        try:
            agent.ok(
                "PUT",
                "/v1/config",
                {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
            )
            yield cluster.servers[0], agent
        finally:
            agent.stop()
        assert "Traceback" not in agent.said()


@pytest.fixture
def machine(site, tmp_path_factory):
    folder = tmp_path_factory.mktemp("vm")  # short, for Unix sockets
    with Processes(folder) as processes:
        made = Machine(*site, processes, folder)
        yield made
    made.close()
