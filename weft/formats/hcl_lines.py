"""Finds the line of a field, such as `Routes[1].Destination.Service`, in HCL or JSON. Sans-IO."""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from .hcl import tokenize
from .json_fields import canonical_key

Path = tuple[str | int, ...]
"""A path leaves out the index 0, because HCL writes one object and a list of one alike."""

_STEP = re.compile(r'\[(\d{1,9})\]|\["([^"]*)"\]|([^.\[\]]+)')


@dataclass(slots=True)
class _Level:
    path: Path
    is_list: bool
    keys: list[str] = field(default_factory=list)  # the key and the labels of the next value
    has_equals: bool = False


def find_line(text: str, path: str) -> int:
    """Returns the field's line in a valid document. A missing field gets the line of its nearest parent."""
    steps = (int(index) if index else canonical_key(key or name) for index, key, name in _STEP.findall(path))
    wanted = tuple(step for step in steps if step)
    on_the_way = (
        (len(value_path), -at)
        for value_path, at in _value_offsets(text)
        if value_path == wanted[: len(value_path)]
    )
    return text.count("\n", 0, -max(on_the_way, default=(0, 0))[1]) + 1


def find_duplicate_line(text: str, key: str) -> int:
    offsets = (at for value_path, at in _value_offsets(text) if value_path[-2:] == (canonical_key(key), 1))
    return text.count("\n", 0, next(offsets, 0)) + 1


def _value_offsets(text: str) -> Iterator[tuple[Path, int]]:
    levels = [_Level((), is_list=False)]
    counts = Counter[Path]()
    for token, at in tokenize(text):
        level = levels[-1]
        if token in ("}", "]"):
            del levels[max(1, len(levels) - 1) :]
        elif token in ("=", ":", ","):
            level.has_equals = token != ","
        elif not (level.is_list or level.has_equals or token == "{"):
            level.keys.append(canonical_key(token.strip('"')))
        else:
            path = (*level.path, *level.keys)
            level.keys = []
            level.has_equals = False
            if token != "[":
                index = counts[path]
                counts[path] += 1
                path += (index,) if index else ()
            if token in ("{", "["):
                levels.append(_Level(path, is_list=token == "["))
            yield path, at
