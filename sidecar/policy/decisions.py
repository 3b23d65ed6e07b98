"""Caches an ingress's decisions by what its rules found in a request, instead of by the request. Sans-IO.

A rule reads the values beside a head only through a *check*, such as "does the path match this pattern?".
Two requests with one head and the same results of the same checks get the same decision. So a later request
only repeats the checks, in their order, and a path or a token that nobody has seen before costs no more.
"""

from collections.abc import Callable, Hashable

from ..h2.block import NO_EXTRA, Extra, Field, Head
from ..h2.decoder import HEAD_BYTES_MAX
from .match import Matcher
from .tokens import KeySet

Check = Callable[["RequestValues"], Hashable]
EDGES_MAX = 16_384  # of all trees of one port; a full cache is emptied
_NO_NAMES = frozenset[bytes]()


class RequestValues:
    """The values of one ingress request that its cached `Head` omits, such as tokens and the path's end.

    It also records the tests that rules run on those values, and the edits to make to them.
    """

    __slots__ = ("checks", "claims", "extra", "keeps_path", "lacking", "per_user", "tokens", "wall")

    def __init__(self, wall: float, extra: Extra = NO_EXTRA, per_user: frozenset[bytes] = _NO_NAMES) -> None:
        """Wraps a request's varying fields, `extra`. `wall` is Unix seconds.

        `per_user` names the headers that the gateway sets and that differ by client, such as addresses and
        JWT claims. They are kept out of the cached `Head` too.
        """
        self.wall = wall
        self.extra = extra
        self.per_user = per_user
        self.checks: list[tuple[Check, Hashable]] = []
        self.tokens = _NO_NAMES  # the headers with a verified JWT that is not forwarded
        self.claims: tuple[Field, ...] = ()
        self.lacking: tuple[KeySet, ...] = ()  # the request is refused, but newer keys might admit it
        self.keeps_path = True  # otherwise only the query stays

    def check[Result: Hashable](self, check: Callable[[RequestValues], Result]) -> Result:
        """Runs the test `check` on this request, records it for `DecisionCache`, and returns its result.

        The cache will run it for other requests, so it must capture no value of this one.
        """
        result = check(self)
        self.checks.append((check, result))
        return result

    def matches(self, matcher: Matcher, head: Head) -> bool:
        return self.matches_full_request(matcher, head) if matcher.varies else matcher.matches(head)

    def matches_full_request(self, matcher: Matcher, head: Head) -> bool:
        return self.check(lambda values: matcher.matches_with_extra(head, values.extra))

    def matches_edited(self, matcher: Matcher, head: Head) -> bool:
        if not matcher.varies:
            return matcher.matches(head)
        return self.check(lambda values: matcher.matches_with_extra(head, values.apply_edits(values.extra)))

    def drop_path(self) -> None:
        self.keeps_path = False

    def apply_edits(self, extra: Extra) -> Extra:
        if self.tokens:
            extra = extra.without(self.tokens.__contains__)
        if self.claims:
            extra = extra.with_never_indexed(self.claims)
        if not self.keeps_path:
            extra = extra.with_wire(extra.wire)
            extra.path = b"".join(extra.path.partition(b"?")[1:])
        return extra


class _Branch:
    __slots__ = ("check",)

    def __init__(self, check: Check) -> None:
        self.check = check


class DecisionCache[T]:
    """Caches the routing decisions of one ingress port.

    Each `Head` has a decision tree, which branches on the result of each test of per-request values.
    """

    def __init__(self) -> None:
        self._edges: dict[tuple[object, Hashable], _Branch | T] = {}

    def get(self, head: Head, values: RequestValues) -> T | None:
        node = self._edges.get((head, None))
        while isinstance(node, _Branch):
            node = self._edges.get((node, node.check(values)))
        return node

    def put(self, head: Head, values: RequestValues, decision: T) -> None:
        if head.size > HEAD_BYTES_MAX:
            return
        if len(self._edges) >= EDGES_MAX:
            self._edges.clear()
        edge: tuple[object, Hashable] = head, None
        for check, result in values.checks:
            edge = self._edges.setdefault(edge, _Branch(check)), result
        self._edges[edge] = decision
