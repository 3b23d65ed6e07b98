"""An instance with MaxInboundRequests at three times its capacity. `make bench ONLY=load` measures more."""

import random
import statistics

import pytest

from sidecar.config.snapshot import Protocol
from tests.traffic.generator.play import play
from tests.traffic.generator.scene import Call, CallKind, Scene, ServerKind, Service
from tests.traffic.generator.sides import Weft

WORKERS, COST_S, OVERLOAD_S = 2, 0.1, 6
CAPACITY = WORKERS / COST_S


def overload(protocol, deadline_s):
    """The outcomes during the overload, and in the two seconds at half the capacity that follow."""
    rng = random.Random(1)
    times = [rng.uniform(0, OVERLOAD_S) for _ in range(round(3 * CAPACITY * OVERLOAD_S))]
    count = len(times)
    times += [OVERLOAD_S + 0.5 + n / 10 for n in range(20)]
    calls = (
        Call(number, at_s, 0, CallKind.QUICK, "/shop.Shop/Get", deadline_s, COST_S)
        for number, at_s in enumerate(sorted(times))
    )
    service = Service(1, ServerKind.POOL, protocol, True, WORKERS, 1.0, 2048, 500)
    scene = Scene(0, service, max(times), 3.0, (0.0,), tuple(calls), (), (), None, requests_max=WORKERS)
    outcomes = play(scene, Weft).outcomes
    return outcomes[:count], outcomes[count:]


@pytest.mark.parametrize("protocol", [Protocol.HTTP, Protocol.GRPC])
def test_capacity_is_served_quickly_and_the_rest_is_refused_early(protocol):
    during, after = overload(protocol, deadline_s=10)
    served = [it.latency_s for it in during if not it.failure]
    refused = [it for it in during if it.failure]
    assert len(served) >= 0.97 * CAPACITY * OVERLOAD_S and statistics.median(served) < 2 * COST_S
    assert {(it.failure, it.instance) for it in refused} == {("overloaded", None)}
    assert statistics.median(it.latency_s for it in refused) < 0.7
    assert not any(it.failure for it in after)


@pytest.mark.parametrize("protocol", [Protocol.HTTP, Protocol.GRPC])
def test_capacity_is_served_to_callers_that_leave_before_any_refusal(protocol):
    during, after = overload(protocol, deadline_s=0.25)
    assert sum(not it.failure for it in during) >= 0.9 * CAPACITY * OVERLOAD_S
    assert not any(it.failure for it in after)
