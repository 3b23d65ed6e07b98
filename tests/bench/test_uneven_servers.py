"""gunicorn with sync workers and grpc-go, uneven and at three times their capacity.

These are variants of `make bench ONLY=load`. `-s` prints their tables, beside direct connections and Envoy.
"""

import pytest

from bench.results import Json
from bench.uneven import report, run
from bench.uneven.scenes import LONG_REQUESTS, OVERLOAD, SEED, SLOW_INSTANCE, VARIANTS, Scene
from bench.uneven.sides import SIDES

pytestmark = [
    pytest.mark.long,
    pytest.mark.alone,
    pytest.mark.peer("go"),
    pytest.mark.parametrize(
        "server", [pytest.param("gunicorn", marks=pytest.mark.peer("gunicorn")), "grpc-go"]
    ),
]


def play(server: str, *scenes: Scene) -> Json:
    pytest.importorskip("envoy", reason="needs the bench extra")
    sides = {name: SIDES[name] for name in ("direct", "envoy", "weft")}
    found = run.measure(VARIANTS[server], scenes, SEED, print, sides)
    print(report.of_variant(VARIANTS[server], found), report.details(found), sep="\n\n")
    return found


def test_a_limited_service_serves_its_capacity_in_a_burst_and_recovers(server: str) -> None:
    found = play(server, OVERLOAD)
    sides, details = found[OVERLOAD.name]["sides"], report.details(found)
    assert sides["direct"]["capacity_share"] < 0.5, "the burst must overwhelm a service without the mesh"
    assert sides["weft"]["capacity_share"] >= 0.9, details
    assert sides["weft"]["afterwards_share"] >= 0.99, details


def test_calls_are_served_beside_a_slow_instance_and_beside_long_requests(server: str) -> None:
    """The times are only printed: their ratios to Envoy's vary too much between runs."""
    found = play(server, SLOW_INSTANCE, LONG_REQUESTS)
    for scene in found.values():
        assert scene["sides"]["weft"]["failed_share"] <= 0.02, report.details(found)
