"""Which node a registry process is after a restart."""

from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.catalog.cross_table.registrations import register
from registry.catalog.servers import ID_META, SERVER_SERVICE
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.services import SERVICES_BY_NAME
from registry.identity.server_files import ServerFiles
from registry.processes import own_node
from registry.processes.own_node import node_name
from registry.processes.server import Registry
from registry.processes.settings import ClusterSettings, ServerSettings
from tests.support.control_plane.catalog import node, service, stamp
from tests.support.control_plane.cluster import running_cluster
from tests.support.real_processes.servers import prepare
from tests.support.waiting import until
from weft.kernel.clock import SystemClock
from weft.protocol.peers import server_name

CLUSTER: Any = object()  # it matters only that there is one


def settings(name: str = "") -> ServerSettings:
    return ServerSettings(None, 0, 0, "dc1", name, timedelta(hours=72), True, cluster=CLUSTER)


async def test_server_keeps_node_name_in_new_container(tmp_path: Path) -> None:
    """Nothing is applied before there is a leader, so its log tells."""
    with patch.object(own_node, "machine_name", lambda: "c2"):
        async with running_cluster(1, tmp_path) as cluster:
            (server,) = cluster.servers
            assert node_name(settings(), server) == "c2"
            for name, server_id in (("c0", server.server_id), ("c1", server.server_id), ("s2", "another")):
                entry = service(SERVER_SERVICE, on=name, meta={ID_META: server_id})
                await server.propose(register(stamp(), node(name), [entry]))
            assert node_name(settings(), server) == "c1"
            again = await cluster.restart(0)
            assert node_name(settings(), again) == "c1"
            assert node_name(settings("given"), again) == "given"
            with patch.object(again, "newest_commands", lambda: iter(())):
                await cluster.leader()
                await again.read_index()
                assert node_name(settings(), again) == "c1", "a snapshot tells as well"


@pytest.mark.system
async def test_server_restarted_in_new_containers_keeps_single_catalog_node(tmp_path: Path) -> None:
    """Each has another host name and another port; the last is given a name."""
    prepare(tmp_path).add(name="s1")
    paths = (tmp_path / name for name in ("weft-server-ca.pem", "dc1-server-s1.pem", "dc1-server-s1-key.pem"))
    files = ServerFiles(*paths, server_name("dc1"), SystemClock())  # type: ignore[call-arg, arg-type]
    cluster = ClusterSettings("127.0.0.1", 0, "127.0.0.1", "127.0.0.1", 0, files, 1, ())

    async def nodes(host: str, given: str) -> tuple[set[str], set[str]]:
        """Nodes, and where the service is, once the server has told of itself."""
        with patch.object(own_node, "machine_name", lambda: host):
            registry = await Registry.start(
                ServerSettings(
                    *(tmp_path / "data", 0, 0, "dc1", given, timedelta(hours=72), True),
                    operator_key_file=tmp_path / "ca.key",
                    cluster=cluster,
                )
            )
        try:
            await until(lambda: (registry.node,) in registry.log.view()[NODES])
            await until(lambda: len(registry.log.view()[NODES]) == 1)
            if not registry.agent.services():
                await registry.agent.register(b'{"Name": "web"}', UNRESTRICTED)
            state = registry.log.view()
            found = {row.node for row in state[SERVICES_BY_NAME].prefix(("web",))}
            return {it.name for it in state[NODES].values()}, found
        finally:
            await registry.close()

    assert await nodes("c1", "") == ({"c1"}, {"c1"})
    assert await nodes("c2", "") == ({"c1"}, {"c1"})
    assert await nodes("c3", "s1") == ({"s1"}, {"s1"})
    assert await nodes("c4", "") == ({"s1"}, {"s1"})
