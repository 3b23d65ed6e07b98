"""A local reply counts on the edge where it happened, and on no other."""

import pytest

from sidecar.h2.block import NO_EXTRA, Block, Head, Kind
from sidecar.h2.fields import response_head
from sidecar.policy.local_replies import LOCAL_REPLIES
from sidecar.proxy.exchange import Exchange, Plan, _local_reply_fields
from sidecar.proxy.peer_replies import attribute_error
from sidecar.telemetry.stats import Direction, Telemetry


def exchange(direction, grpc):
    plan = Plan((), None, Telemetry().series(direction, "web", "orders"), grpc, False)
    return Exchange(None, 1, 0, plan, Block(Head(Kind.REQUEST, ()), NO_EXTRA), 0.0)


@pytest.mark.parametrize("grpc", [False, True])
def test_local_reply_reason_is_recorded_only_on_hop_that_produced_it(grpc):
    for how in LOCAL_REPLIES.values():
        caller, outer = exchange(Direction.OUTBOUND, grpc), exchange(Direction.OUTBOUND, grpc)
        inbound = exchange(Direction.INBOUND, grpc)
        reply = Block(
            response_head(_local_reply_fields(caller, how, f"{how.grpc_message} (a rule)")), NO_EXTRA
        )
        assert attribute_error(caller, reply, from_sidecar=True) is reply
        attribute_error(outer, attribute_error(inbound, reply, from_sidecar=False), from_sidecar=True)
        assert (caller.reason, inbound.reason, outer.reason) == (how.reason, "", "")
