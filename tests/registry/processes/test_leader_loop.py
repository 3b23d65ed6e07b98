"""What the leader does by itself."""

import os
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from registry.catalog.tables.checks import CRITICAL, NODE_ALIVE_ID, update_check
from registry.catalog.tables.virtual_addresses import ADDRESS_HEAD
from registry.cluster.self_registration import SelfRegistration
from registry.cluster.servers import find_server
from registry.processes import leader_loop
from registry.replica.port import MemberStatus
from registry.replica.replica import Replica
from registry.replica.writer import Writer
from tests.support.control_plane.catalog import node
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft.kernel.clock import SystemClock


async def test_single_server_enables_virtual_ips_before_serving() -> None:
    with patch.object(leader_loop, "POLL_INTERVAL_S", 3600.0):
        async with running_registry() as client:
            state = client.registry.log.view()
            assert state.addressing and state[ADDRESS_HEAD].rest


async def test_leader_enables_virtual_ips_and_their_reuse_delay() -> None:
    as_in_a_cluster = patch("registry.processes.server.enable_virtual_addresses", AsyncMock())
    with as_in_a_cluster:
        async with running_registry() as client:
            await until(lambda: client.registry.log.view()[ADDRESS_HEAD].rest, "freed addresses rest")
            assert client.registry.log.view().addressing


@pytest.mark.parametrize(("match_index", "alive"), [(0, False), (7, True)])
async def test_failed_server_passes_only_after_it_has_answered_the_new_leader(match_index, alive):
    replica = await Replica.in_memory()
    try:
        writer = Writer(replica, SystemClock(), os.urandom)
        await SelfRegistration(replica, writer, node("s2"), server_id="s2", port=1, grpc_port=2).register()
        await writer.propose(lambda stamp: update_check(stamp, "s2", NODE_ALIVE_ID, CRITICAL, "silent"))
        member = MemberStatus("s2", "s2:1", True, False, match_index, last_contact_s=1.0)
        members = SimpleNamespace(members=lambda: (member,))
        await leader_loop.LeaderLoop(replica, writer, members, None)._reconcile_servers()
        assert find_server(replica.view(), "s2").alive == alive
    finally:
        await replica.close()
