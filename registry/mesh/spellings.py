"""Extends an intention's path rules to each spelling that an application may read as the same path.

Express ignores a path's case and its last slash, and ASP.NET does so for gRPC methods too. This covers the
denies, and the JWT requirements that a wider allow must not void. An allow is never widened. The other
spellings become plain permissions, so every data plane enforces them.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy

from weft.formats.regex import InvalidPattern, compile_pattern
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.inbound import PERMISSIONS_MAX

_FINAL_ANCHOR = re.compile(r"(?<!\\)\$$")


def cover_spellings(rule: pb.Intentions.Rule) -> None:
    """Adds a variant to the rule's permissions for each other spelling of a guarded path.

    If a proxy has no room for them, the last permissions go. That only denies, since no match denies.
    """
    written = list(rule.permissions)
    while len(covered := _with_variants(written)) > PERMISSIONS_MAX:
        written.pop()
    rule.ClearField("permissions")
    rule.permissions.extend(covered)


def _with_variants(written: list[pb.Permission]) -> list[pb.Permission]:
    covered = list[pb.Permission]()
    moved_to = list[int]()
    for permission in map(deepcopy, written):
        moved_to.append(len(covered))
        covered.append(permission)
        if permission.allow:
            continue
        if permission.match.path_exact or permission.match.path_prefix not in ("", "/"):
            permission.match.case_insensitive = True
        for match in _other_spellings(permission.match):
            covered.append(deepcopy(permission))
            covered[-1].match.CopyFrom(match)
            covered[-1].is_variant = True
    # The spellings of an excepted allow come last. Each excepts itself, so it never decides a request.
    spelled_at = dict[int, list[int]]()
    for at in sorted({at for permission in written for at in permission.excepted}):
        spelled_at[at] = [moved_to[at]]
        for match in _other_spellings(written[at].match):
            spelled_at[at].append(len(covered))
            covered.append(pb.Permission(match=match, excepted=[len(covered)], is_variant=True))
    for at, permission in zip(moved_to, written, strict=True):
        covered[at].excepted[:] = [place for own in permission.excepted for place in spelled_at[own]]
    return covered


def _other_spellings(match: pb.HttpMatch) -> Iterator[pb.HttpMatch]:
    for path in _other_paths(match):
        other = deepcopy(match)
        for name in "path", "case_insensitive", "grpc_service", "grpc_method":
            other.ClearField(name)
        other.MergeFrom(path)
        if other != match:
            yield other


def _other_paths(match: pb.HttpMatch) -> Iterator[pb.HttpMatch]:
    exact = match.path_exact
    prefix = match.path_prefix
    if match.grpc_method:
        yield _loose_pattern(f"/{re.escape(match.grpc_service) or '.*'}/{re.escape(match.grpc_method)}")
    elif match.grpc_service:
        yield pb.HttpMatch(path_prefix=f"/{match.grpc_service}/", case_insensitive=True)
    elif match.path_regex:  # the original stays, since `[^a-z]` matches less in any case
        yield _loose_pattern(match.path_regex)
    elif exact not in ("", "/"):
        other_slash = exact.removesuffix("/") if exact.endswith("/") else f"{exact}/"
        yield from (pb.HttpMatch(path_exact=path, case_insensitive=True) for path in (exact, other_slash))
    elif prefix not in ("", "/"):
        yield pb.HttpMatch(path_prefix=prefix, case_insensitive=True)
        if prefix.endswith("/"):
            yield pb.HttpMatch(path_exact=prefix.removesuffix("/"), case_insensitive=True)


def _loose_pattern(pattern: str) -> pb.HttpMatch:
    bare = _FINAL_ANCHOR.sub("", pattern)
    for loose in f"(?i:{bare})/?", f"(?i){pattern}":  # the first fails after an open \Q
        with suppress(InvalidPattern):
            compile_pattern(loose)
            return pb.HttpMatch(path_regex=loose)
    return pb.HttpMatch(path_prefix="/")  # a pattern at the limit of size has no room for more
