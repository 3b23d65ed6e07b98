"""Any mesh folds into a picture that a person can read."""

import random
import re
from itertools import combinations, pairwise

import pytest

from registry.measurements.verdict import Health
from registry.ui.picture.columns import COLUMNS_MAX, columns
from registry.ui.picture.fold import EDGES_MAX, fold
from registry.ui.picture.layout import BOX_HEIGHT, BOX_WIDTH, lay_out


def drawn(calls, wanted=()):
    folded = fold({name: Health.OK for pair in calls for name in pair}, calls, wanted)
    boxes = frozenset((key, it.column) for key, it in folded.boxes.items())
    return folded, lay_out(boxes, frozenset(folded.edges))


@pytest.mark.parametrize(("services", "edges"), [(1, 1), (6, 12), (30, 40), (81, 900), (1000, 2200)])
def test_a_random_mesh_fits_and_shows_its_sick_edges(services, edges):
    rng = random.Random(services)
    calls = {(f"s{rng.randrange(services)}", f"s{rng.randrange(services)}"): Health.OK for _ in range(edges)}
    sick, wanted = [*calls][:30], [*calls][-1][0]
    folded, layout = drawn(calls | dict.fromkeys(sick, Health.FAILING), {wanted})
    assert len(folded.boxes) <= 80 and len(folded.edges) <= EDGES_MAX
    assert set(sick) <= layout.curves.keys() and wanted in layout.corners
    assert sorted(it for box in folded.boxes.values() for it in box.members) == sorted(set().union(*calls))
    for (x, y), (other_x, other_y) in combinations(layout.corners.values(), 2):
        assert abs(x - other_x) > BOX_WIDTH or abs(y - other_y) > BOX_HEIGHT
    for ends, curve in layout.curves.items():
        numbers = [int(it) for it in re.findall(r"-?\d+", curve.path)]
        assert min(numbers) >= 0 and max(numbers[::2]) <= layout.width and max(numbers[1::2]) <= layout.height
        for name, (x, y) in zip(ends, (numbers[:2], numbers[-2:]), strict=True):
            left, top = layout.corners[name]
            assert x in (left, left + BOX_WIDTH) and top < y < top + BOX_HEIGHT


def test_calls_go_to_the_right_and_cycles_are_cut():
    assert columns("wabc", ["wa", "ab", "wb", "bc", "ca"]) == {"w": 0, "a": 1, "b": 2, "c": 3}
    ring = [f"s{it}" for it in range(3000)]
    assert max(columns(ring, [*pairwise([*ring, "s0"])]).values()) == COLUMNS_MAX - 1


def test_edges_do_not_cross_where_they_need_not():
    pairs = [("a", "z"), ("b", "y"), ("c", "x")]
    _, layout = drawn(dict.fromkeys(pairs, Health.OK))
    assert all(layout.corners[one][1] == layout.corners[other][1] for one, other in pairs)
