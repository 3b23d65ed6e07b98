"""Scenarios of retries, time-outs and ejection."""

import time
from uuid import uuid4

from tests.e2e.data_planes.data_plane_mesh import (
    CALL_S,
    CLIENTS,
    PROXIES,
)
from tests.e2e.data_planes.scenarios.shared import (
    FROM_PYTHON,
    LATE,
    TO_ENVOY,
    UNAVAILABLE,
    Difference,
    attempts,
    ignored,
    scenario,
)


@scenario("No retry of a processed call by default", (UNAVAILABLE, 1))
def no_retry(mesh):
    yield lambda link: attempts(link, fail=1)


@scenario("Retry on a status, up to a limit", [("a", 3), (UNAVAILABLE, 3), ("INTERNAL", 1)])
def retry(mesh):
    mesh.route(NumRetries=2, RetryOn=["unavailable"])
    yield lambda link: [
        attempts(link, fail=2),
        attempts(link, fail=9),
        attempts(link, fail=1, status="INTERNAL"),
    ]


@scenario(
    "Retry elsewhere if an application is down",
    {"a"},
    Difference(
        TO_ENVOY,
        {"a", UNAVAILABLE},
        "no",
        'Envoy answers 503 for a dead application. Add `RetryOn = ["unavailable", "gateway-error"]`.',
    ),
    Difference(
        FROM_PYTHON,
        {"a", UNAVAILABLE},
        "no",
        'Python does not retry a refused stream. Add `RetryOn = ["unavailable"]`.',
    ),
)
def application_down(mesh):
    yield from stop_application(mesh)


@scenario("Retry past a dead application with a retry policy", {"a"})
def application_down_with_policy(mesh):
    mesh.route(NumRetries=2, RetryOn=["unavailable", "gateway-error"])
    yield from stop_application(mesh)


def stop_application(mesh):
    mesh.tune(Balance="round_robin", PassiveHealthCheck={"EnforcingConsecutive5xx": 0})
    mesh.resolve("ab")
    mesh.until(lambda link: "".join(link.calls(10)) in ("ab" * 5, "ba" * 5))
    for plane in PROXIES:
        mesh.apps[plane, "b"].stop()
    yield lambda link: set(link.calls(20))
    for plane in PROXIES:
        mesh.apps[plane, "b"].start()


def is_cut_short(link):
    """The mesh ends a call long before its own deadline."""
    began = time.monotonic()
    return link.call(id=uuid4(), hold=9), time.monotonic() - began < CALL_S / 2


@scenario(
    "Request timeout",
    (LATE, True),
    Difference(
        FROM_PYTHON,
        (LATE, True),
        "late",
        "Python times out one to two seconds early, so Weft adds two seconds.",
    ),
)
def timeout(mesh):
    mesh.route(ServiceSubset="b", RequestTimeout="300ms")
    mesh.until(lambda link: link.call() == "b")
    yield is_cut_short


@scenario("Timeout of one attempt", "c", ignored("PerTryTimeout", LATE))
def per_try_timeout(mesh):
    mesh.route(ServiceSubset="c", RequestTimeout="1s", PerTryTimeout="300ms", NumRetries=1, RetryOn=["reset"])
    mesh.until(lambda link: link.call() == "c")
    yield lambda link: link.call(id=uuid4(), hold=1)


def eject(mesh, **policy):
    mesh.tune(PassiveHealthCheck={"BaseEjectionTime": "3s", **policy})
    mesh.resolve("ab")
    mesh.until(lambda link: set(link.calls(10)) == {"a", "b"})
    return lambda link: set(link.calls(25, broken="b"))


@scenario(
    "Eject after failures in a row",
    {"a"},
    Difference(
        CLIENTS,
        {"a", UNAVAILABLE},
        "no",
        "gRPC ejects only by rates. Set `FailurePercent` and `Interval`.",
        "consecutive failures",
    ),
)
def ejection_in_a_row(mesh):
    yield eject(mesh, MaxFailures=2)


@scenario("Eject by the share of failures", {"a"})
def ejection_by_share(mesh):
    yield eject(
        mesh, EnforcingConsecutive5xx=0, Interval="500ms", FailurePercent=50, FailurePercentMinRequests=2
    )
