"""The leader's verdict on the other servers' liveness."""

import os
from types import SimpleNamespace

import pytest

from registry.catalog.tables.checks import CRITICAL, NODE_ALIVE_ID, update_check
from registry.cluster.self_registration import SelfRegistration
from registry.cluster.servers import find_server
from registry.processes.leader_loop import LeaderLoop
from registry.replica.membership import MemberStatus
from registry.replica.replica import Replica
from registry.replica.writer import Writer
from tests.support.catalog import node
from weft.kernel.clock import SystemClock


@pytest.mark.parametrize(("match_index", "alive"), [(0, False), (7, True)])
async def test_failed_server_passes_only_after_it_has_answered_the_new_leader(match_index, alive):
    replica = await Replica.in_memory()
    try:
        writer = Writer(replica, SystemClock(), os.urandom)
        await SelfRegistration(replica, writer, node("s2"), server_id="s2", port=1, grpc_port=2).register()
        await writer.propose(lambda stamp: update_check(stamp, "s2", NODE_ALIVE_ID, CRITICAL, "silent"))
        member = MemberStatus("s2", "s2:1", True, False, match_index, last_contact_s=1.0)
        members = SimpleNamespace(members=lambda: (member,))
        await LeaderLoop(replica, writer, members, None)._reconcile_servers()
        assert find_server(replica.view(), "s2").alive == alive
    finally:
        await replica.close()
