"""Estimates whether two rules of a gateway share requests. A False from `may_overlap` is certain."""

import re

from weft.pb.mesh.v1.mesh_pb2 import HttpMatch
from weft.proxy_rules.matches import covers_path, matches_path, path_of


def literal_start(pattern: HttpMatch) -> HttpMatch:
    """The path prefix with which a regular expression begins."""
    return HttpMatch(path_prefix=re.split(r"[^\w/-]", pattern.path_regex.removeprefix("^"))[0])


def may_overlap(one: HttpMatch, other: HttpMatch) -> bool:
    if one.methods and other.methods and set(one.methods).isdisjoint(other.methods):
        return False
    return bool(one.path_regex or other.path_regex) or covers_path(one, other) or covers_path(other, one)


def takes_path(match: HttpMatch, asked: HttpMatch) -> bool:
    """Whether `match` accepts the path of `asked`.

    If `match` is a regex and `asked` a prefix, it is enough that a sample path below the prefix matches.
    """
    if not may_overlap(match, asked):
        return False
    if asked.path_regex:
        return covers_path(match, literal_start(asked)) or covers_path(match, asked)
    is_sampled = match.path_regex and not asked.path_exact
    return matches_path(match, path_of(asked)) or bool(
        is_sampled and matches_path(match, f"{path_of(asked)}a")
    )
