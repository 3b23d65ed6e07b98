"""The bench of a large catalog, tiny."""

import pytest

from bench import registry
from bench.results import Json

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def scale() -> Json:
    return registry.scale(400, 40, 10)


def test_registration_wakes_only_blocking_queries_of_its_service(scale: Json) -> None:
    assert scale["woken_per_registration"] == 1.0
    assert scale["wake_up_p50_ms"] <= scale["wake_up_p99_ms"]


def test_memory_and_times_are_measured(scale: Json) -> None:
    assert scale["snapshot_mb"] > 0
    assert scale["restore_command_s"] <= scale["all_readers_answered_s"]
