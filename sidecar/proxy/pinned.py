"""Applies `policy.pins` to the requests of a connection that was made to a row of the catalog."""

from functools import partial
from typing import TYPE_CHECKING, cast

from ..policy.pins import Pin
from .downstream import Downstream
from .endpoint import Endpoint
from .exchange import Exchange, Instance
from .request_state import RequestState

if TYPE_CHECKING:
    from .target_pool import TargetPool


def pin_of(exchange: Exchange) -> Pin | None:
    conn: object = exchange.conn  # the sidecar's own calls have no manager
    return conn.manager.pins.get(conn) if isinstance(conn, Downstream) else None


def send_pinned(exchange: Exchange) -> None:
    """Like `Pool.send`, but always through `enqueue`, which applies the pin."""
    pool = cast("TargetPool", exchange.plan.pool)
    state = exchange.request_state
    pool.enqueue(exchange, pool.pick(None if state is None else state.hash_key))


def narrow(exchange: Exchange, pin: Pin, picked: Endpoint | None, failed: Endpoint | None) -> Endpoint | None:
    """Returns the instance for a pinned request, where an ordinary one would go to `picked`.

    With `failed`, it returns only another instance than that one.
    """
    routed = cast("TargetPool", exchange.plan.pool)
    pool = routed if picked is None else cast("TargetPool", picked.pool)
    is_home = pool.pins.is_home_of(pin)
    state = exchange.request_state
    tried = (failed, *(() if state is None else state.tried))
    seen_by = _seen_by(state)
    if is_home and seen_by is not None and seen_by.pool is pool:
        return None if seen_by is failed else pool.pins.last_resort(seen_by.key)
    balance = partial(pool.picker.pick_among, key=None if state is None else state.hash_key)
    if chosen := pool.pins.pick(pin, is_home, tried, balance):
        return chosen
    if not is_home:
        return picked
    if failed is None and (chosen := pool.pins.pick(pin, is_home, (), balance)):
        return chosen
    owners = (other.pins.last_resort(pin.instance_key) for other in (routed, *routed.failover))
    return next((own for own in owners if own is not None and own is not failed), None)


def _seen_by(state: RequestState | None) -> Instance | None:
    """The instance whose application may have got the request already."""
    if state is None or not state.tried or not (state.previous_attempts or state.may_be_seen):
        return None
    return state.tried[-1]
