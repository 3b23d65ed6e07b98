"""One instance as a pool sees it: our connections to it, and the requests that wait for one."""

import asyncio
import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from weft.protocol.instance_states import State

from ..config.traffic import NO_LOCALITY, Address, Locality
from ..h2.outbox import NEVER
from ..policy.instance_health import LONG_AGO, InstanceHealth
from ..policy.results import Result

if TYPE_CHECKING:
    from .exchange import Exchange
    from .peer import Peer
    from .pool import Pool
    from .upstream import Upstream

CALLERS_MAX = 256  # so many calling services get connections of their own; the others share the first one's


class Dialer(Protocol):
    """`dial` raises OSError. `verify_peer` raises UntrustedPeer, or returns None if it needs no identity."""

    async def dial(self, address: Address, upstream: Upstream) -> None: ...

    def verify_peer(self, transport: asyncio.BaseTransport) -> Peer | None: ...


@dataclass(slots=True, eq=False, kw_only=True)
class ConnectionGroup:
    """Interchangeable connections to one instance, and the requests that wait for them."""

    conns: list[Upstream] = field(default_factory=list)  # connections that take new streams
    connecting: bool = False
    pending: dict[Exchange, None] = field(default_factory=dict)
    dispatch_scheduled: bool = False  # a callback will serve `pending` in the next turn of the loop


@dataclass(slots=True, eq=False, kw_only=True)
class SharedGroup(ConnectionGroup):
    """The connections that the clients of one calling service share. `overflow` takes a client's streams
    beyond `Connection.shared_max`."""

    overflow: ConnectionGroup = field(default_factory=ConnectionGroup)


@dataclass(slots=True, eq=False)
class Endpoint(SharedGroup):
    """An upstream instance with its load and health.

    It is also the connection group of the first service that has called it. The groups of further services
    are in `other_callers`.
    """

    key: str
    address: Address
    share: int = 1  # the configured weight
    weight: int = 1  # the effective weight, at least 1; lower during slow start
    active: int = 0  # open streams
    health: InstanceHealth = field(default_factory=InstanceHealth)
    first_caller: str = ""
    other_callers: dict[str, SharedGroup] = field(default_factory=dict)
    joined_at: float = NEVER  # when it joined an existing pool
    dial_failed_at: float = LONG_AGO  # until a dial succeeds
    has_refused_dial: bool = False  # nothing listened at the last dial
    opened_before: int = 0  # requests sent on connections that are gone
    removed: bool = False
    has_queue: bool = False  # its sidecar has a request limit
    is_full: bool = False  # a request has had to wait there, and no slot has been free since
    locality: Locality = NO_LOCALITY
    sni: str = ""
    service_id: str = ""  # of its application
    pool: Pool = field(init=False)

    @property
    def opened(self) -> int:
        """The requests ever sent to this instance. Deriving the count from stream ids costs nothing."""
        return self.opened_before + sum(upstream.streams_opened for upstream in self.all_conns())

    @property
    def is_failing(self) -> bool:
        """Whether the instance has failed since its last success."""
        return self.health.has_streak

    @property
    def is_app_down(self) -> bool:
        return any(conn.is_app_down for conn in self.all_conns())

    @property
    def seems_reachable(self) -> bool:
        return not self.is_app_down if self.conns else not self.is_failing

    @property
    def groups(self) -> list[ConnectionGroup]:
        groups = [self, self.overflow]
        for group in self.other_callers.values():
            groups += group, group.overflow
        return groups

    def all_conns(self) -> list[Upstream]:
        return [upstream for group in self.groups for upstream in group.conns]

    def waiting(self) -> Iterator[Exchange]:
        """Yields the requests that wait for a connection now, unless one is pushed out before its turn."""
        queued = [exchange for group in self.groups for exchange in group.pending]
        return (exchange for exchange in queued if exchange.queued_on is self)

    def group_of(self, caller: str) -> SharedGroup:
        """Returns the connection group of a calling service, and creates it if necessary.

        The sidecar's own checks, with the caller "", and services beyond CALLERS_MAX use the first caller's
        group.
        """
        self.first_caller = self.first_caller or caller
        is_new = caller not in self.other_callers and caller not in ("", self.first_caller)
        if is_new and len(self.other_callers) + 1 < CALLERS_MAX:
            self.other_callers[caller] = SharedGroup()
        return self.other_callers.get(caller, self)

    def record(self, result: Result) -> None:
        self.pool.record(self, result)

    def count_failure(self) -> None:
        """Counts a failed or abandoned attempt for the registry. That has no effect on the score."""
        if self.pool.series.target and self.key:
            self.pool.telemetry.recent.count_failure((self.pool.series.target, self.key))

    def abandon(self, exchange: Exchange) -> None:
        """Takes a request that has ended out of the queue for a connection."""
        self.pool.connector.abandon(exchange, self)

    def status(self) -> dict[str, object]:
        """The instance as `/config` shows it."""
        health = self.health
        conns = self.all_conns()
        is_ejected = health.state is State.EJECTED
        return {
            "instance": self.key,
            "address": str(self.address),
            "state": health.state.value,
            "rank": health.rank.name.lower(),
            "reason": health.reason,
            "score": round(health.weight, 3),
            "healthy": health.is_eligible and health.state not in (State.CHECK_FAILED, State.NOT_RESPONDING),
            "ejected": is_ejected,
            "ejections_in_a_row": math.ceil(health.breaker.recent_penalties) if is_ejected else 0,
            "active_requests": self.active,
            "connections": len(conns),
            "spiffe_id": next((str(conn.tls_peer.identity) for conn in conns if conn.tls_peer), None),
        }
