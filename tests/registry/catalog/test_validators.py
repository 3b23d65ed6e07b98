"""Input that is wrong whatever the state never enters the log, and an old log keeps its refusal."""

import pytest

from registry.catalog.apply import apply, check_proposal
from registry.catalog.cross_table.peerings import peering_command, save_token_addresses
from registry.catalog.tables.cluster_version import PREVIOUS_VERSION
from registry.catalog.tables.join_tokens import JoinToken, create_join_token
from registry.catalog.tables.shared_roles import share_roles
from registry.errors import InvalidCommand, ResultCode
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from weft.pb.catalog.v1.acl_pb2 import ShareRoles
from weft.pb.catalog.v1.peering_pb2 import AcceptPeer, InvitePeer

UUID = "11111111-2222-3333-4444-555555555555"


def join_token(node, coded_by=""):
    now = stamp()
    row = JoinToken("0" * 16, bytes(32), node, expires_ms=now.time_ms + 60_000, coded_by=coded_by)
    return create_join_token(now, row)


INVALID = [
    (join_token("no name"), "Node"),
    (join_token("no name", "key"), "Node"),
    (share_roles(stamp(), ShareRoles(peer="west", policy=UUID, max_stale_ms=1)), "MaxStale"),
    (share_roles(stamp(), ShareRoles(peer="west", token="nobody")), "AccessorID"),
    (peering_command(invite_peer=InvitePeer(name="west", id=UUID, meta={"a b": "c"}))(stamp()), "Meta"),
    (peering_command(accept_peer=AcceptPeer(name="west", id="1"))(stamp()), "ID"),
    (save_token_addresses(stamp(), ["no address"]), "no address"),
]


@pytest.mark.parametrize(("command", "named"), INVALID, ids=[named for _, named in INVALID])
def test_invalid_input_is_refused_before_the_log_and_in_an_old_one(command, named):
    with pytest.raises(InvalidCommand, match=named):
        check_proposal(command)
    command.version = PREVIOUS_VERSION
    state = MemoryCatalog.set_up().state
    done = apply(state, command, state.index + 1)
    assert (done.answer.code, done.touched) == (ResultCode.INVALID, frozenset())
