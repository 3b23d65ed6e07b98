"""The persistent tree against a dict and sorted()."""

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.catalog.tree import WIDTH, Tree

Key = tuple[int, str]
_keys = st.tuples(st.integers(0, 60), st.sampled_from("abcdefgh"))
_steps = st.lists(st.tuples(st.booleans(), _keys, st.integers()), max_size=400)


def _check_shape(tree: Tree[int]) -> None:
    """Every node within its widths, every bound true, all leaves at the tree's height."""

    def walk(node: Any, height: int, low: Key | None, high: Key | None) -> int:
        firsts, values = node
        assert len(values) <= WIDTH
        assert height == tree._height or len(values) >= WIDTH // 4
        assert firsts == sorted(set(firsts))
        if not height:
            assert len(firsts) == len(values)
            assert all((low is None or key >= low) and (high is None or key < high) for key in firsts)
            return len(firsts)
        assert len(firsts) == len(values) - 1 > 0
        limits = [low, *firsts, high]
        return sum(walk(child, height - 1, limits[at], limits[at + 1]) for at, child in enumerate(values))

    assert walk(tree._root, tree._height, None, None) == len(tree)


@settings(max_examples=150, deadline=None)
@given(_steps)
def test_behaves_as_a_sorted_dict(steps: list[tuple[bool, Key, int]]) -> None:
    tree, past = Tree[int](), []
    oracle: dict[Key, int] = {}
    for is_put, key, value in steps:
        past.append((tree, dict(oracle)))
        if is_put:
            tree, oracle = tree.put(key, value), {**oracle, key: value}
        else:
            tree = tree.without(key)
            oracle.pop(key, None)
        assert tree.get(key) == oracle.get(key)
        assert (key in tree) == (key in oracle)
    _check_shape(tree)
    assert list(tree.items()) == sorted(oracle.items())
    assert len(tree) == len(oracle)
    for old, content in past[:: max(1, len(past) // 10)]:
        assert list(old.items()) == sorted(content.items())  # persistence: no version changed


@pytest.mark.parametrize("rows", [1, 7, WIDTH, 100])
def test_prefix_scan_crosses_leaves(rows: int) -> None:
    keys = [(head, tail) for head in range(20) for tail in range(rows)]
    tree = Tree[Key].load(zip(keys, keys, strict=True))
    for head in range(-1, 21):
        assert list(tree.prefix((head,))) == [key for key in keys if key[0] == head]


@settings(max_examples=100, deadline=None)
@given(st.dictionaries(_keys, st.integers(), max_size=400), _keys)
def test_bulk_loaded_tree_supports_range_and_prefix_scans(content: dict[Key, int], start: Key) -> None:
    tree = Tree[int].load(sorted(content.items()))
    _check_shape(tree)
    assert len(tree) == len(content)
    assert list(tree.items(start)) == [(key, content[key]) for key in sorted(content) if key >= start]
    assert list(tree.prefix(start[:1])) == [content[key] for key in sorted(content) if key[0] == start[0]]
    assert list(tree.values()) == [content[key] for key in sorted(content)]


def test_tree_stays_well_formed_while_growing_and_shrinking() -> None:
    count = WIDTH**2 * 3
    tree = Tree[int]()
    for number in range(count):
        tree = tree.put((number * 7919 % count,), number)
    _check_shape(tree)
    full = tree
    for number in range(count - 1):
        tree = tree.without((number * 104_729 % count,))
        if number % 97 == 0:
            _check_shape(tree)
    assert len(tree) == 1
    assert [key for key, _ in full.items()] == [(number,) for number in range(count)]


def test_removing_absent_key_returns_same_tree() -> None:
    tree = Tree[int]().put(("a",), 1)
    assert tree.without(("b",)) is tree
    assert Tree[int]().without(("b",)).get(("b",)) is None


def test_changed_keys_is_diff_between_any_two_versions():
    random, versions = Random(1), [Tree()]
    for _ in range(3000):
        key, tree = (random.randrange(3000),), versions[-1]
        versions.append(tree.put(key, object()) if random.random() < 0.8 else tree.without(key))
    for _ in range(100):
        at = random.randrange(3000)
        one, other = versions[at], versions[at - random.choice((0, 1, 30, 900, at))]
        assert one.changed_keys(other) == sorted({key for key, _ in {*one.items()} ^ {*other.items()}})
