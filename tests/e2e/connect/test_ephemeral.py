"""Ephemeral nodes whose agents are dead, and whose proxies no server sees."""

import sys
from contextlib import ExitStack, closing

import pytest

from tests.e2e.agent.test_rejoin import ended
from tests.e2e.connect.machine import Machine
from tests.e2e.connect.test_grpc import PYTHON_SERVER, connected
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually


@pytest.mark.invariant("liveness")
@pytest.mark.long
def test_node_stays_while_its_own_envoy_or_grpc_server_answers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("vm")  # short, for Unix sockets
    with running_servers(folder, 1) as cluster, ExitStack() as stack:
        (server,) = cluster.servers
        server.stop()
        server.flags += ("--ephemeral-timeout", "10s")
        server.start()
        cluster.when_ready()
        processes = stack.enter_context(Processes(folder))

        def boot(name):
            agent = joining_agent(cluster, name, "--ephemeral", "--xds-port", str(free_port()))
            stack.enter_context(ended(agent))
            agent.start()
            return stack.enter_context(closing(Machine(server, agent, processes, folder)))

        def nodes():
            return {it["Node"] for it in server.ok("GET", "/v1/catalog/nodes")} - {server.name}

        with_envoy, with_grpc, replaced = machines = [boot(it) for it in ("envoy", "grpc", "replaced")]
        web, orders = with_envoy.add("web").start_envoy(), with_grpc.add("orders")
        connected(orders, sys.executable, "-c", PYTHON_SERVER, f"127.0.0.1:{orders.public_port}")
        predecessor = replaced.add("web-old").start_envoy()
        for instance in web, orders, predecessor:
            eventually(lambda it=instance: it.row()["State"] == "synced", f"{instance.id} is configured")
        predecessor.proxy.kill()
        predecessor.definition["Connect"]["SidecarService"]["Port"] = web.public_port
        predecessor.register()  # another instance of its service now answers at its address
        path = "/v1/catalog/service/web-sidecar-proxy"
        eventually(
            lambda: {it["ServicePort"] for it in server.ok("GET", path)} == {web.public_port}, "synced"
        )

        for machine in machines:
            machine.agent.kill()
        eventually(lambda: "replaced" not in nodes(), "the replaced node is removed")
        assert nodes() == {"envoy", "grpc"}
        web.proxy.kill()
        eventually(lambda: "envoy" not in nodes(), "the node is removed after its Envoy")
        assert nodes() == {"grpc"}
        for machine in machines:
            machine.agent.start()
