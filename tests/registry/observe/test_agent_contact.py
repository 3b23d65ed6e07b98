"""An agent knows of a token's loss only if its heartbeat arrives afterwards."""

import asyncio
from types import SimpleNamespace

from registry.liveness.leases import LeaseTable
from registry.observe.agent_contact import find_unheard_agents
from weft.pb.agent.v1.agent_pb2 import Hello


async def test_a_lease_without_a_new_heartbeat_confirms_nothing():
    leases = LeaseTable("s1", b"run")
    well = leases.grant("well", Hello(), 0)
    cut_off = leases.grant("cut-off", Hello(), 0)
    asyncio.get_running_loop().call_later(0.01, leases.renew, well, 1)
    asyncio.get_running_loop().call_later(0.02, leases.end, cut_off)
    lone_server = SimpleNamespace(other_servers=tuple)
    assert await find_unheard_agents(["well", "cut-off", "away"], leases, lone_server) == {"cut-off", "away"}
