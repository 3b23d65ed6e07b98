"""Sends a request to the instance whose address the application has dialled, as `policy.pins` decides."""

from functools import partial
from typing import TYPE_CHECKING, cast

from ..policy.pins import Pin
from .downstream import Downstream
from .endpoint import Endpoint
from .exchange import Exchange, Instance, hash_of
from .request_state import RequestState, request_state_of

if TYPE_CHECKING:
    from .target_pool import TargetPool


def pin_of(exchange: Exchange) -> Pin | None:
    conn: object = exchange.conn  # the sidecar's own calls have no manager
    return conn.manager.pins.get(conn) if isinstance(conn, Downstream) else None


def send_pinned(exchange: Exchange) -> None:
    """Like `Pool.send`, but always through `enqueue`, which applies the pin."""
    pool = cast("TargetPool", exchange.plan.pool)
    pool.enqueue(exchange, pool.pick(hash_of(exchange)))


def narrow(exchange: Exchange, pin: Pin, picked: Endpoint | None, failed: Endpoint | None) -> Endpoint | None:
    """Returns the instance for a pinned request, where an ordinary one would go to `picked`.

    With `failed`, it returns only another instance than that one.
    """
    routed = cast("TargetPool", exchange.plan.pool)
    pool = routed if picked is None else cast("TargetPool", picked.pool)
    is_home = pool.pins.is_home_of(pin)
    state = request_state_of(exchange)
    tried = (failed, *state.tried)
    seen_by = _seen_by(state)
    if is_home and seen_by is not None and seen_by.pool is pool:
        return None if seen_by is failed else pool.pins.last_resort(seen_by.key)
    balance = partial(pool.picker.pick_among, key=state.hash_key)
    if chosen := pool.pins.pick(pin, is_home, tried, balance):
        return chosen
    if not is_home:
        return picked
    if failed is None and (chosen := pool.pins.pick(pin, is_home, (), balance)):
        return chosen
    owners = (other.pins.last_resort(pin.instance_key) for other in (routed, *routed.failover))
    return next((own for own in owners if own is not None and own is not failed), None)


def _seen_by(state: RequestState) -> Instance | None:
    """The instance whose application may have got the request already."""
    if not state.tried or not (state.previous_attempts or state.may_be_seen):
        return None
    return state.tried[-1]
