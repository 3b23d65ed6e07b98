"""A canary whose old version gets no calls is compared with the time before it began."""

import pytest

from tests.registry.rollouts.way_back.shop import GOOD, SOME_BAD
from tests.registry.rollouts.way_back.test_rollback import run_canary, start_canary


@pytest.mark.parametrize(
    ("before", "phase", "words"),
    [(GOOD, "rolled-back", "against 0.0% for the old version"), (SOME_BAD, "running", "begins")],
)
async def test_first_step_is_compared_with_earlier_calls(shop, before, phase, words):
    await shop.run(20, lambda: shop.both(before, target="v1.orders"))
    await start_canary(shop)
    found, _, reason = await run_canary(shop, 5, lambda: shop.both(SOME_BAD, target="v2.orders"))
    assert found == phase
    assert words in reason
