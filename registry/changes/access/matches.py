"""Estimates whether two rules of a gateway share requests. A False from `may_overlap` is certain."""

import re

from weft.pb.mesh.v1.mesh_pb2 import HttpMatch
from weft.proxy_rules.matches import covers_path


def literal_start(pattern: HttpMatch) -> HttpMatch:
    """The path prefix with which a regular expression begins."""
    return HttpMatch(path_prefix=re.split(r"[^\w/-]", pattern.path_regex.removeprefix("^"))[0])


def may_overlap(one: HttpMatch, other: HttpMatch) -> bool:
    if one.methods and other.methods and set(one.methods).isdisjoint(other.methods):
        return False
    return bool(one.path_regex or other.path_regex) or covers_path(one, other) or covers_path(other, one)
