"""Matches a route, picks a split and rewrites the path. The switch and `weft explain` share this. Sans-IO."""

from collections.abc import Sequence
from dataclasses import replace

from weft.proxy_rules.matches import TextKind

from ..config.traffic import HttpMatch, Route, Split
from ..h2.block import Field, Head
from ..h2.placement import path_prefix_key
from .hashing import to_fraction
from .header_edits import with_path
from .match import Matcher
from .paths import count_dotdot
from .permissions import matches_on_path
from .split import SplitWeights

SPLIT_SALT = b"split"  # keeps the choice of a split independent of the choice of an instance
LEAVES_PREFIX = "the rewritten path has a dot segment"


class RouteRule:
    """A route prepared for matching. `splits` lists its weighted targets, and is never empty."""

    __slots__ = ("_shares", "match", "matcher", "reads", "route", "splits")

    def __init__(self, route: Route) -> None:
        self.route = route
        self.match = route.match or HttpMatch()
        self.matcher = Matcher(self.match)
        self.reads = self.matcher.reads
        # The rewrite also depends on the two characters after the prefix, which may be "/" or dots.
        # A path that has one of those after a slash is in the head anyway.
        if route.prefix_rewrite and route.match is not None and not route.match.path.endswith("/"):
            self.reads |= {path_prefix_key(route.match.path + "..")}
        self.splits: Sequence[Split] = [split for split in route.splits if split.weight] or route.splits[:1]
        self._shares = SplitWeights([split.weight for split in self.splits])

    @property
    def weights(self) -> SplitWeights:
        return self._shares

    def split_index(self, key: int) -> int:
        return self._shares.pick(to_fraction(key))

    @property
    def selects_paths(self) -> bool:
        return matches_on_path(self.match) and self.match.path != "/"

    def matches_with_some_path(self, head: Head) -> bool:
        """Whether the request matches this route if conditions on path and gRPC method are ignored.

        If so, its sender could take the route by calling another method.
        """
        any_path = replace(self.match, path_kind=None, grpc_service=None, grpc_method=None)
        return Matcher(any_path).matches(head)

    def escapes_prefix(self, head: Head) -> bool:
        """Whether the rewrite creates a dot segment: `/a` -> `/b/` turns `/a../c` into `/b/../c`."""
        put = self.route.prefix_rewrite.encode()
        return bool(put) and count_dotdot(dict(self.rewrite_prefix(head))[b":path"]) > count_dotdot(
            head.path
        ) + count_dotdot(put)

    def rewrite_prefix(self, head: Head) -> tuple[Field, ...]:
        route = self.route
        if not route.prefix_rewrite:
            return head.fields
        matched = self.match.path.encode()
        put = route.prefix_rewrite.encode()
        if self.match.path_kind is TextKind.EXACT:
            rest = head.path.partition(b"?")[1] + head.path.partition(b"?")[2]
        elif self.match.path_kind is TextKind.PREFIX:
            rest = head.path[len(matched) :]
            if put.endswith(b"/") and rest.startswith(b"/"):
                rest = rest[1:]
        else:
            return head.fields
        return with_path(head.fields, put + rest)
