"""Holds a request that is not counted yet, until an authoriser or a JWT provider has answered."""

from collections.abc import Callable, Iterable
from functools import partial

from ..h2.stream import CLOSED
from ..policy.tokens import KeySet
from .exchange import Exchange, ensure_placeholder

Step = Callable[[], None]


def hold_request(exchange: Exchange) -> Callable[[Step], None]:
    """Pauses a request, and buffers its body up to its flow-control window.

    Returns the function that resumes it. That function takes the next step, and runs it unless the request
    has ended meanwhile.
    """
    series = exchange.plan.series
    outbox = exchange.conn.outbox

    def release(proceed: Step) -> None:
        if exchange.state == CLOSED:  # its end was counted meanwhile
            series.requests += 1
            return
        series.active -= 1
        outbox.now = outbox.clock()
        proceed()
        outbox.flush()

    ensure_placeholder(exchange)
    series.active += 1
    return release


def hold_for_keys(exchange: Exchange, key_sets: Iterable[KeySet], resume: Callable[[Exchange], None]) -> bool:
    """Refetches the JWKS `key_sets`, pauses the request until all fetches end, and then calls `resume`.

    Returns False, and does not pause the request, if there is no fetch to wait for.
    """
    fetches = 0

    def on_fetch_ended() -> None:
        nonlocal fetches
        fetches -= 1
        if not fetches:
            release(partial(resume, exchange))

    fetches = sum(key_set.refetch(on_fetch_ended) for key_set in key_sets)
    if fetches:
        release = hold_request(exchange)
    return fetches > 0
