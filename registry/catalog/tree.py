"""An ordered persistent map: a B+ tree whose updates share all but one path with the old version.

Keys are tuples of one shape per tree, and iteration follows key order. `put` and `without` return a new tree
and leave the old one unchanged. Nodes hold up to `WIDTH` entries. So a look-up is one bisect in C per level,
an update copies one short list per level, and 100,000 rows add only a few thousand objects for the garbage
collector.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

Key = tuple[Any, ...]

WIDTH = 32  # entries per node; 32 pointers are four cache lines, and three levels hold 32,768 rows
_MIN = WIDTH // 4  # a node with fewer entries is merged; WIDTH // 2 would make splits and merges alternate
_FILL = WIDTH * 3 // 4  # entries per node in a freshly loaded tree

# A leaf is (keys, values). An inner node is (bounds, children).
# Invariant: keys of children[i] < bounds[i] <= keys of children[i + 1]. A node's lists never change.
# They are not tuples, because an update copies each with one change, and lists do that fastest.
_Node = tuple[list[Any], list[Any]]
_Path = list[tuple[_Node, int]]  # inner nodes from the root down, and which child was taken


class Tree[V]:
    __slots__ = ("_height", "_root", "_size")

    def __init__(self, root: _Node = ([], []), height: int = 0, size: int = 0) -> None:
        self._root = root
        self._height = height  # levels of inner nodes
        self._size = size

    @classmethod
    def load(cls, items: Iterable[tuple[Key, V]]) -> Tree[V]:
        """Builds a tree from items in strictly ascending key order, in linear time."""
        loader = Loader[V]()
        left = iter(items)
        while part := list(islice(left, 1024)):
            loader.extend([key for key, _ in part], [value for _, value in part])
        return loader.build()

    def __len__(self) -> int:
        return self._size

    def __contains__(self, key: Key) -> bool:
        keys, _ = _find_leaf(self._root, self._height, key)
        at = bisect_left(keys, key)
        return at < len(keys) and bool(keys[at] == key)

    def get(self, key: Key) -> V | None:
        (keys, values) = self._root
        height = self._height
        while height > 0:  # `_find_leaf` is inlined, because this is a server's most frequent call
            keys, values = values[bisect_right(keys, key)]
            height -= 1
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            value: V = values[at]
            return value
        return None

    def last(self) -> Key | None:
        """The greatest key; None when the tree is empty."""
        node = self._root
        for _ in range(self._height):
            node = node[1][-1]
        return node[0][-1] if node[0] else None

    def put(self, key: Key, value: V) -> Tree[V]:
        # Copy each node while descending to the leaf. Only splitting a full leaf needs a second pass.
        (keys, values) = self._root
        height = self._height
        values = values.copy()
        top = parent = [(keys, values)]
        place = 0
        while height > 0:
            parent = values
            place = bisect_right(keys, key)
            keys, values = parent[place]
            values = values.copy()
            parent[place] = keys, values
            height -= 1
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            values[at] = value
            return Tree(top[0], self._height, self._size)
        keys = keys.copy()
        keys.insert(at, key)
        values.insert(at, value)
        if len(keys) <= WIDTH:
            parent[place] = keys, values
            return Tree(top[0], self._height, self._size + 1)
        half = len(keys) // 2
        halves = (keys[:half], values[:half]), (keys[half:], values[half:])
        path, _ = _descend(self._root, self._height, key)
        return _split(path, keys[half], halves, self._height, self._size + 1)

    def without(self, key: Key) -> Tree[V]:
        """Returns a tree without `key`, or `self` if the key is absent."""
        path, (keys, values) = _descend(self._root, self._height, key)
        at = bisect_left(keys, key)
        if at == len(keys) or keys[at] != key:
            return self
        keys = keys.copy()
        values = values.copy()
        del keys[at], values[at]
        if len(keys) >= _MIN or not path:
            return Tree(_copy_path(path, (keys, values)), self._height, self._size - 1)
        root, height = _merge_underfull(path, (keys, values), self._height)
        return Tree(root, height, self._size - 1)

    def changed_keys(self, other: Tree[V]) -> list[Key]:
        """The keys whose value is another object in `other`, or absent in one. Skips the shared nodes."""
        ours = [self._root]
        theirs = [other._root]
        for height in range(max(self._height, other._height), 0, -1):
            ours = [child for node in ours for child in node[1]] if self._height >= height else ours
            theirs = [child for node in theirs for child in node[1]] if other._height >= height else theirs
            shared = {*map(id, ours)} & {*map(id, theirs)}
            ours, theirs = ([node for node in nodes if id(node) not in shared] for nodes in (ours, theirs))
        new, old = (
            {(key, id(value)) for leaf in nodes for key, value in zip(*leaf, strict=True)}
            for nodes in (ours, theirs)
        )
        return sorted({key for key, _ in new ^ old})

    def leaves(self) -> list[object]:
        """Returns the leaf nodes, so that the caller can free a large tree in steps."""
        nodes: list[Any] = [self._root]
        for _ in range(self._height):  # level by level, which is ten times quicker than a walk
            nodes = [child for _, children in nodes for child in children]
        return nodes

    def items(self, start: Key = ()) -> Iterator[tuple[Key, V]]:
        """Entries in key order, from the first key that is not below `start`."""
        for keys, values in _iter_leaves(self._root, self._height, start):
            yield from zip(keys, values, strict=True)

    def values(self) -> Iterator[V]:
        for _, values in _iter_leaves(self._root, self._height, ()):
            yield from values

    def has_prefix(self, head: Key) -> bool:
        for _ in self.prefix(head):
            return True
        return False

    def prefix(self, head: Key) -> Iterator[V]:
        """Values whose keys begin with the elements of `head`, in key order."""
        width = len(head)
        keys, values = _find_leaf(self._root, self._height, head)
        for at in range(bisect_left(keys, head), len(keys)):  # most answers end in this leaf
            if keys[at][:width] != head:
                return
            yield values[at]
        if not self._height:
            return
        for keys, values in islice(_iter_leaves(self._root, self._height, head), 1, None):
            for key, value in zip(keys, values, strict=True):
                if key[:width] != head:
                    return
                yield value


def _find_leaf(node: _Node, height: int, key: Key) -> _Node:
    for _ in range(height):
        node = node[1][bisect_right(node[0], key)]
    return node


def _descend(node: _Node, height: int, key: Key) -> tuple[_Path, _Node]:
    path: _Path = []
    for _ in range(height):
        at = bisect_right(node[0], key)
        path.append((node, at))
        node = node[1][at]
    return path, node


def _copy_path(path: _Path, node: _Node) -> _Node:
    for (bounds, children), at in reversed(path):
        children = children.copy()
        children[at] = node
        node = bounds, children
    return node


def _split(path: _Path, bound: Key, halves: tuple[_Node, _Node], height: int, size: int) -> Tree[Any]:
    while path:
        (bounds, children), at = path.pop()
        bounds = bounds.copy()
        children = children.copy()
        bounds.insert(at, bound)
        children[at : at + 1] = halves
        if len(children) <= WIDTH:
            return Tree(_copy_path(path, (bounds, children)), height, size)
        half = len(children) // 2
        bound = bounds[half - 1]
        halves = (bounds[: half - 1], children[:half]), (bounds[half:], children[half:])
    return Tree(([bound], list(halves)), height + 1, size)


def _merge_underfull(path: _Path, node: _Node, height: int) -> tuple[_Node, int]:
    """Merges an underfull node at the end of the path with a neighbour. Returns the root and height."""
    is_leaf = True
    while path:
        (bounds, children), at = path.pop()
        bounds = bounds.copy()
        children = children.copy()
        left = max(0, at - 1)
        pair = (children[left], node) if at else (node, children[1])
        children[left : left + 2], bounds[left : left + 1] = _merge_siblings(pair, bounds[left], is_leaf)
        node = bounds, children
        if len(children) >= _MIN and path:
            return _copy_path(path, node), height
        is_leaf = False
    if len(node[1]) == 1:  # a root with one child
        return node[1][0], height - 1
    return node, height


def _merge_siblings(pair: tuple[_Node, _Node], bound: Key, is_leaf: bool) -> tuple[list[_Node], list[Key]]:
    """Merges two sibling nodes. If the result is too big, returns two halves and their separator key."""
    (left, left_values), (right, right_values) = pair
    firsts = left + right if is_leaf else [*left, bound, *right]
    values = left_values + right_values
    if len(values) <= WIDTH:
        return [(firsts, values)], []
    half = len(values) // 2
    if is_leaf:
        return [(firsts[:half], values[:half]), (firsts[half:], values[half:])], [firsts[half]]
    return [(firsts[: half - 1], values[:half]), (firsts[half:], values[half:])], [firsts[half - 1]]


def _iter_leaves(node: _Node, height: int, start: Key) -> Iterator[_Node]:
    """Yields the leaves from `start` on. The first leaf may be partial."""
    path, (keys, values) = _descend(node, height, start)
    at = bisect_left(keys, start)
    yield (keys[at:], values[at:]) if at else (keys, values)
    while path:
        node, at = path.pop()
        if at + 1 == len(node[1]):
            continue
        path.append((node, at + 1))
        node = node[1][at + 1]
        while len(path) < height:
            path.append((node, 0))
            node = node[1][0]
        yield node


class Loader[V]:
    """Builds a tree from entries that come in strictly ascending key order, a few at a time."""

    def __init__(self) -> None:
        self._leaves: list[_Node] = []
        self._keys: list[Key] = []
        self._values: list[V] = []

    def extend(self, keys: Iterable[Key], values: Iterable[V]) -> None:
        """Appends keys and their values. Both must have the same length."""
        self._keys += keys
        self._values += values
        whole = len(self._keys) - len(self._keys) % _FILL
        for low in range(0, whole, _FILL):
            self._add_leaf(low, low + _FILL)
        del self._keys[:whole], self._values[:whole]

    def _add_leaf(self, low: int, high: int) -> None:
        self._leaves.append((self._keys[low:high], self._values[low:high]))

    def build(self) -> Tree[V]:
        """Builds the tree. The loader must not be used afterwards."""
        size = len(self._leaves) * _FILL + len(self._keys)
        if self._keys:
            self._add_leaf(0, len(self._keys))
        if not self._leaves:
            return Tree()
        nodes = self._leaves
        firsts = [keys[0] for keys, _ in self._leaves]
        _rebalance_last_leaf(nodes, firsts)
        height = 0
        while len(nodes) > 1:
            cuts = list(_child_ranges(len(nodes)))
            nodes = [(firsts[low + 1 : high], nodes[low:high]) for low, high in cuts]
            firsts = [firsts[low] for low, _ in cuts]
            height += 1
        return Tree(nodes[0], height, size)


def _rebalance_last_leaf(leaves: list[_Node], firsts: list[Key]) -> None:
    if len(leaves) > 1 and len(leaves[-1][0]) < _MIN:
        (left, left_values), (right, right_values) = leaves[-2:]
        keys = left + right
        values = left_values + right_values
        half = len(keys) // 2
        leaves[-2:] = (keys[:half], values[:half]), (keys[half:], values[half:])
        firsts[-1] = keys[half]


def _child_ranges(count: int) -> Iterator[tuple[int, int]]:
    """Yields index ranges that group `count` children into parents: up to 3/4 full, and never underfull."""
    parts = -(-count // _FILL)
    for number in range(parts):
        yield count * number // parts, count * (number + 1) // parts
