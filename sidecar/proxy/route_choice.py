"""Picks the route of each request, where routes match on a value that its cached `Head` omits."""

from collections.abc import Callable, Sequence

from ..h2.block import Head
from ..h2.varying import Varying
from ..policy.match import Matcher, first_match
from .downstream import Downstream
from .exchange import Exchange, Plan
from .start import start_request


class RouteChoice:
    """Picks the route of each request that shares a cached `Head`, if routes match on values outside it.

    `plan` builds the forwarding plan for a route's index. It is called once for each route that is picked.
    """

    __slots__ = ("_at", "_head", "_matchers", "_plan", "_plans", "_varying")

    def __init__(
        self,
        head: Head,
        reads: frozenset[bytes],
        matchers: Sequence[Matcher],
        plan: Callable[[Downstream, Head, int], Plan],
    ) -> None:
        self._head = head.copy_with((), b"")
        self._varying = Varying(head, reads)
        self._matchers = matchers
        self._plan = plan
        self._plans: dict[int, Plan] = {}
        self._at = 0

    def on_request(self, exchange: Exchange) -> None:
        whole = self._varying.head_if_changed(exchange.block.extra)
        if whole is not None:
            self._at = first_match(self._matchers, whole)
        plan = self._plans.get(self._at)
        if plan is None:
            plan = self._plans[self._at] = self._plan(exchange.conn, self._head, self._at)
        start_request(exchange, plan)
