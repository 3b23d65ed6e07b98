"""A watch judges each gRPC method and each named route, however rare."""

import struct
from bisect import bisect_left

import pytest

from tests.registry.api.mesh.reporting import Sidecar, by, follower_of, to, told
from tests.support.control_plane.changes import GETS, entry, router
from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement
from weft.telemetry.histogram import FINE_BOUNDS_S

OK, NOT_FOUND, DENIED, INTERNAL = 0, 5, 7, 13
CHANGE = entry("defaults", MaxInboundRequests=400)


class Traffic:
    """Each second has 1,000 good calls, and perhaps one of `Pay`. A follower forwards the callee's report."""

    def __init__(self, shop):
        self.shop, self.route, self.method = shop, "", "shop.Till/Pay"
        self._follower, _ = follower_of(shop)
        self._web = Sidecar(shop.registry.log, "web-1", shop.aggregator)
        self._orders = Sidecar(shop.registry.log, "orders-1", self._follower)

    async def run(self, seconds, status=None, **fields):
        ended = [] if status is None else [Ended(status_class=2, grpc_status=status, requests=1)]
        pay = {"ended": ended, **fields}
        encoded = Measurement(**pay | {"fine_latency": b""}).SerializeToString()
        method = Measurement(method=self.method, callers="web", by_caller=[encoded], **pay)
        for _ in range(seconds):
            self._web.tells(told(to("orders", ok=1000), to("orders", route=self.route, **pay)))
            self._orders.tells(
                told(by("web", ok=1000), by("web", **pay), methods=[] if self.route else [method])
            )
            await self._follower.tick()
            await self.shop.run(1)

    async def verdict(self, number):
        watch = (await self.shop.get(f"change/{number}"))["Watch"]
        return watch["Outcome"], watch["Reason"].removeprefix("web → orders: ")


@pytest.fixture
def traffic(shop):
    return Traffic(shop)


@pytest.mark.parametrize(
    ("route", "status", "reason"),
    [
        ("", INTERNAL, "method shop.Till/Pay: 10 of 10 calls failed with INTERNAL"),
        ("", NOT_FOUND, "method shop.Till/Pay: 10 of 10 calls got NOT_FOUND"),
        ("orders/0", INTERNAL, "route orders/0: 10 of 10 calls failed with INTERNAL"),
    ],
)
async def test_change_is_undone_at_the_tenth_bad_call(shop, traffic, route, status, reason):
    traffic.route = route
    await traffic.run(20, OK)
    number = await shop.apply(CHANGE, Watch="15s")
    await traffic.run(1, OK)  # a call from before the change
    await traffic.run(9, status)
    assert await traffic.verdict(number) == ("watching", "")
    await traffic.run(1, status)
    outcome, text = await traffic.verdict(number)
    assert outcome == "undone" and text.startswith(reason), text


CASES = {
    "it always failed": ([(20, INTERNAL)], 16, "good"),
    "it began to fail before the change": ([(30, OK), (4, INTERNAL)], 16, "good"),
    "it had no calls": ([(20, None)], 16, "in-doubt"),
    "its last call is over a minute old": ([(3, OK), (70, None)], 16, "undone"),
    "too few calls": ([(20, OK)], 5, "in-doubt"),
}


@pytest.mark.parametrize(("before", "failures", "outcome"), CASES.values(), ids=CASES)
async def test_strict_watch_of_a_failing_method(shop, traffic, before, failures, outcome):
    for it in before:
        await traffic.run(*it)
    number = await shop.apply(CHANGE, Watch="15s", Strict=True)
    await traffic.run(failures, INTERNAL)
    await traffic.run(16 - failures)
    found, reason = await traffic.verdict(number)
    assert (found, "shop.Till/Pay" in reason) == (outcome, outcome != "good"), reason


@pytest.mark.parametrize(("before", "outcome"), [(OK, "undone"), (INTERNAL, "unjudged")])
async def test_new_route_is_blamed_only_for_new_failures(shop, traffic, before, outcome):
    traffic.route = "default"
    await traffic.run(20, before)
    number = await shop.apply(router(NumRetries=1), Watch="15s")
    traffic.route = "orders/0"
    await traffic.run(16, INTERNAL)
    assert (await traffic.verdict(number))[0] == outcome


async def test_method_that_gets_far_slower_is_undone(shop, traffic):
    def taking(seconds):
        return {"fine_first": bisect_left(FINE_BOUNDS_S, seconds), "fine_latency": struct.pack("<I", 1)}

    await traffic.run(20, OK, **taking(0.01))
    number = await shop.apply(CHANGE, Watch="15s")
    await traffic.run(16, OK, **taking(0.7))
    outcome, reason = await traffic.verdict(number)
    assert (outcome, reason[:48]) == ("undone", "method shop.Till/Pay: 10 of 10 calls took longer"), reason


async def test_new_denial_names_its_method(shop, traffic):
    await traffic.run(20, OK)
    number = await shop.apply(GETS, Watch="15s")
    await traffic.run(1, DENIED, reasons={"denied": 1})
    assert "1 call was denied, first for method shop.Till/Pay" in (await traffic.verdict(number))[1]


@pytest.mark.parametrize(
    ("before", "after", "outcome"),
    [
        (OK, OK, "good"),
        (OK, INTERNAL, "undone"),
        (OK, DENIED, "undone"),
        (INTERNAL, INTERNAL, "in-doubt"),
    ],
)
async def test_new_leader_compares_a_method_with_its_whole_edge(shop, traffic, before, after, outcome):
    await traffic.run(20, before)
    number = await shop.apply(CHANGE, Watch="15s", Strict=True)
    shop.elect()
    await traffic.run(27, after)
    found, reason = await traffic.verdict(number)
    assert (found, "shop.Till/Pay" in reason) == (outcome, outcome != "good"), reason


async def test_dead_path_is_compared_with_its_edge_because_a_healthy_sidecar_reports_no_paths(shop, traffic):
    traffic.route = "default"
    await traffic.run(20)
    number = await shop.apply(CHANGE, Watch="15s")
    traffic.route, traffic.method = "", "/pay"
    await traffic.run(10, ended=[Ended(status_class=5, grpc_status=-1, requests=1)])
    outcome, reason = await traffic.verdict(number)
    assert (outcome, reason[:32]) == ("undone", "path /pay: 10 of 10 calls failed")
