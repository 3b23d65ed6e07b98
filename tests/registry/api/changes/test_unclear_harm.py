"""Responses that stall, and failures that are injected."""

import pytest

from tests.registry.api.changes.test_watch import ANY, GOOD, outcome


@pytest.mark.parametrize(
    ("before", "after", "is_strict", "expected"),
    [(0, 4, False, "in-doubt"), (0, 4, True, "undone"), (0, 1, True, "in-doubt"), (4, 4, True, "good")],
    ids=["many stall", "many stall, strict", "few stall", "streams"],
)
async def test_more_cancelled_responses_are_not_good(shop, before, after, is_strict, expected):
    await shop.run(20, lambda: shop.both(GOOD, abandoned=before))
    number = await shop.apply(ANY, Watch="15s", Strict=is_strict)
    await shop.run(18, lambda: shop.both(GOOD, abandoned=after))
    assert await outcome(shop, number) == expected


async def test_reason_tells_of_injected_failures(shop):
    def calls():
        shop.sent({200: 7, 503: 3})
        shop.received({200: 7, 503: 3}, injected=3)

    await shop.run(20, lambda: shop.both(GOOD))
    number = await shop.apply(ANY, Watch="15s")
    await shop.run(15, calls)
    assert "were injected, as by an experiment" in (await shop.get(f"change/{number}"))["Watch"]["Reason"]
