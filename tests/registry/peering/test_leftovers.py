"""A new peering inherits what was written for a deleted one only on request."""

import pytest

from registry.catalog.cross_table.peerings import peering_command
from registry.catalog.tables.peer_links import DELETED_LINKS
from tests.support.control_plane.peering import accept, export, invite, join, shown
from tests.support.refusals import id_in
from weft.pb.catalog.v1.peering_pb2 import ForgetPeering

EXACT = "/v1/connect/intentions/exact?source=web@east&destination=orders"


async def invitation(west, query=""):
    status, _, text = await west.call("POST", f"/v1/peering/token{query}", {"PeerName": "east"})
    return status, text.decode()


@pytest.mark.parametrize("deleter", ["west", "east"])
async def test_an_invitation_is_refused_while_grants_of_the_deleted_peer_are_left(east, west, deleter):
    await west.put(EXACT, {"Action": "allow"})
    await export(west, "east", "orders")
    await join(east, west)
    assert (await invitation(west))[0] == 200, "a renewal"
    if deleter == "west":
        await west.call("DELETE", "/v1/peering/east")
        for link in west.registry.log.view()[DELETED_LINKS].values():  # as after 30 days
            await west.registry._writer.propose(peering_command(forget_peering=ForgetPeering(id=link.id)))
    else:
        await east.call("DELETE", "/v1/peering/west")
        await shown(west, "east", "PENDING")
    status, text = await invitation(west)
    assert (status, "the intention web@east => orders from" in text) == (409, True)
    await west.call("DELETE", EXACT)
    status, fewer = await invitation(west, f"?accept={id_in(text)}")
    assert (status, "exported-services/default" in fewer) == (409, True)
    assert (await invitation(west, f"?accept={id_in(fewer)}"))[0] == 200


async def test_what_is_written_after_the_deletion_is_meant_for_the_next_peer(east, west):
    await join(east, west)
    await export(east, "west", "web")
    await east.call("DELETE", "/v1/peering/west")
    await shown(west, "east", "TERMINATED")
    token = await invite(west)
    assert (await accept(east, token))[0] == 409
    await east.call("DELETE", "/v1/config/exported-services/default")
    await export(east, "west", "web")
    assert (await accept(east, token))[0] == 200
