"""Consul's precedence: 9 exact to exact, 8 any to exact, 6 exact to any, 5 any to any."""

import itertools

from registry.intentions.precedence import by_precedence, precedence
from tests.support.control_plane.catalog import intention


def test_precedence_values_match_consul() -> None:
    pairs = [("web", "db"), ("*", "db"), ("web", "*"), ("*", "*")]
    assert [precedence(intention(*pair)) for pair in pairs] == [9, 8, 6, 5]


def test_sort_order_is_independent_of_input_order() -> None:
    rows = [
        intention(*pair) for pair in (("web", "db"), ("api", "db"), ("*", "db"), ("web", "*"), ("*", "*"))
    ]
    expected = ["api-db", "web-db", "*-db", "web-*", "*-*"]
    for mixed in itertools.permutations(rows):
        assert [f"{row.source}-{row.destination}" for row in by_precedence(mixed)] == expected
