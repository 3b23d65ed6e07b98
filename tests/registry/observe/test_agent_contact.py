"""An agent knows of a token's loss only if it answers a reply that has named the token."""

import asyncio

from registry.liveness.leases import LeaseTable
from registry.observe import agent_contact
from weft.pb.agent.v1.agent_pb2 import Hello


async def test_only_the_answer_to_the_question_confirms(monkeypatch):
    monkeypatch.setattr(agent_contact, "LISTEN_S", 0.1)
    leases = LeaseTable("s1", b"run")
    well, early, spared = (leases.grant(node, Hello(), 0) for node in ("well", "early", "spared"))
    hearing = asyncio.ensure_future(agent_contact.hear_agents(leases, ["well", "early", "away"], ["t1"]))
    await asyncio.sleep(0)
    assert (well.outdated, early.outdated, spared.outdated) == ({"t1"}, {"t1"}, set())
    well.answered = well.asked
    leases.renew(early, 1)  # a heartbeat that was on its way already
    assert await hearing == ["well"]
