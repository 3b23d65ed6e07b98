"""What one of several workers keeps of the bounds of a sidecar."""

import dataclasses

from sidecar.config.admission import Admission, RateLimit
from sidecar.config.traffic import RetryPolicy
from sidecar.policy.compile import compile_snapshot
from sidecar.policy.worker_limits import divide_limits
from tests.support.data_plane.resources import all_resources, full_resources, target_id


def test_limits_are_divided_among_workers_and_rounded_up() -> None:
    whole = compile_snapshot(full_resources(), 7)
    limits = (RateLimit("r", 30.0, 10.0), RateLimit("s", 1.0, 1.0))
    inbound = dataclasses.replace(whole.inbound, connections_max=10, admission=Admission(limits=limits))
    whole = dataclasses.replace(whole, inbound=inbound)
    part = divide_limits(whole, 4)
    assert part.inbound.connections_max == 3
    assert [(it.per_second, it.burst) for it in part.inbound.admission.limits] == [(7.5, 2.5), (0.25, 1.0)]
    target = part.targets[target_id("orders")]
    assert (target.connections_max, target.requests_max, target.pending_max) == (1, 25, 4096)
    retry = part.upstreams["orders"].routes[0].retry
    assert isinstance(retry, RetryPolicy) and (retry.budget_min, retry.budget_percent) == (1, 10)
    assert part.upstreams["orders"].listen == whole.upstreams["orders"].listen
    assert part.targets[target_id("orders")].instances == whole.targets[target_id("orders")].instances


def test_unlimited_stays_unlimited_and_single_worker_keeps_full_limits() -> None:
    whole = compile_snapshot(all_resources(), 7)
    assert divide_limits(whole, 1) is whole
    part = divide_limits(whole, 3)
    assert part.inbound.connections_max == 0
    assert part.targets[target_id("orders")].requests_max == 0
