"""Dials the instances of a target in another cluster: through mesh gateways, or directly where that works.

While our imported list of instances is stale, the peer's gateway may pick the instance for a connection.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from typing import NamedTuple

from weft.kernel.aio import Tasks
from weft.kernel.errors import Unavailable

from ..config.traffic import Address, Target
from ..policy.peer_link import REDIAL_S, DirectPath, GatewaySet
from . import attempts
from .connector import Connector
from .endpoint import ConnectionGroup, Dialer, Endpoint
from .pool import Pool
from .upstream import Upstream

STAGGER_S = 0.25  # the delay before the next gateway is dialled in parallel (RFC 8305 section 5)
PROPAGATION_S = 1.0  # time for our gateways to learn that one of the peer's gateways has left
REASON_CHARS_MAX = 300
# The TLS alerts with which a mesh gateway refuses, by OpenSSL's names.
_NO_ROUTE = "TLSV1_UNRECOGNIZED_NAME"
_ALERTS = {
    _NO_ROUTE: "it has no route to the instance; check that the service is exported",
    "TLSV1_ALERT_INTERNAL_ERROR": "the instance does not answer",
}


class Path(NamedTuple):
    """Where a connection was dialled, and how long SETTINGS took after the handshake."""

    address: Address
    round_trip_s: float
    is_gateway_picked: bool  # the peer's gateway has chosen the instance


class DialFailure(NamedTuple):
    """Why a dial failed. `refused` means refused or closed, as while a gateway or a sidecar restarts."""

    why: str
    refused: bool = False
    has_no_route: bool = False  # the peer's gateway does not know the name


class PeerConnector(Connector):
    on_unreachable: Callable[[Endpoint, DialFailure], None]  # no dial works, and no connection answers

    def __init__(self, pool: Pool, dialer: Dialer, tasks: Tasks) -> None:
        super().__init__(pool, dialer, tasks)
        self.gateways = GatewaySet()
        self.paths: dict[Upstream, Path] = {}
        self.target_sni = ""  # with this name, the peer's gateway picks an instance
        self.is_stale = False  # our list of the peer's instances is
        self._try_direct = False
        self._direct: dict[Endpoint, DirectPath] = {}
        self._replicas: frozenset[tuple[str, int, int]] = frozenset()

    def configure(self, target: Target) -> None:
        """Takes the target's gateways, and retires the connections whose path is no longer right."""
        leaving = self.gateways.configure(target.gateways)
        self._try_direct = target.try_direct and bool(target.gateways)
        was_stale, self.is_stale = self.is_stale, target.is_stale
        self.target_sni = target.sni
        self._direct = {endpoint: path for endpoint, path in self._direct.items() if not endpoint.removed}
        for upstream, path in list(self.paths.items()):
            is_outdated = path.is_gateway_picked and was_stale and not self.is_stale
            if is_outdated or path.address in leaving or not self._can_dial(upstream.endpoint, path.address):
                upstream.retire()
        before, self._replicas = self._replicas, target.replicas
        if self._replicas and {Address(host, port) for host, port, _ in before - self._replicas} - leaving:
            self.tasks.spawn(self._retire_gateway_conns(), "leave a gateway")

    async def _retire_gateway_conns(self) -> None:
        """Replaces all gateway connections, because any of them may go through the gateway that has left."""
        await asyncio.sleep(PROPAGATION_S)
        for upstream, path in list(self.paths.items()):
            if path.address in self.gateways.healthy:
                upstream.retire()
        self.outbox.flush()

    def _can_dial(self, endpoint: Endpoint, address: Address) -> bool:
        return address == endpoint.address if self._is_direct(endpoint) else address in self.gateways.healthy

    def _is_direct(self, endpoint: Endpoint) -> bool:
        proven = self._try_direct and endpoint in self._direct and self._direct[endpoint].verified
        return proven or not self.gateways.healthy

    # --- dialling ------------------------------------------------------------------------------------

    async def _connect(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        self.probe_direct(endpoint)
        result = await self.dial_instance(endpoint, group)
        group.connecting = False
        if isinstance(result, Upstream):
            self.add_connection(result)
        elif any(map(is_responsive, endpoint.all_conns())):
            self._on_redial_failed(endpoint, group, result)
        else:
            self.on_unreachable(endpoint, result)
        self.outbox.flush()

    def _on_redial_failed(self, endpoint: Endpoint, group: ConnectionGroup, failure: DialFailure) -> None:
        """Handles a failed dial to a connected instance. Fails `group`'s queue if it has no connection."""
        if not group.conns:
            for exchange in list(group.pending):
                self.dequeue(exchange, endpoint)
                attempts.on_connect_failed(exchange, endpoint, failure.why, False)

    async def dial_instance(self, endpoint: Endpoint, group: ConnectionGroup) -> Upstream | DialFailure:
        """Dials the instance. If our instance list is stale, the peer's gateway may pick another one."""
        names = [endpoint.sni, self.target_sni]
        if self.is_stale and (
            not endpoint.health.is_reachable or endpoint.is_failing or self.is_gateway_picked(endpoint)
        ):
            names.reverse()
        result = await self._race_dials(endpoint, group, self._addresses(endpoint, names[0]), names[0])
        if isinstance(result, Upstream) or not self.target_sni or self.target_sni == endpoint.sni:
            return result
        if result.has_no_route or (self.is_stale and result.refused):
            return await self._race_dials(endpoint, group, self._addresses(endpoint, names[1]), names[1])
        return result

    def has_reached_another_instance(self, upstream: Upstream) -> bool:
        return not self.lets_gateway_pick(upstream.sni) and super().has_reached_another_instance(upstream)

    def lets_gateway_pick(self, sni: str) -> bool:
        return bool(sni) and sni == self.target_sni

    def is_gateway_picked(self, endpoint: Endpoint) -> bool:
        return any(self.paths[conn].is_gateway_picked for conn in endpoint.all_conns() if conn in self.paths)

    def _addresses(self, endpoint: Endpoint, sni: str) -> list[Address]:
        gateways = self.gateways.dial_order(self.outbox.clock(), self.pool.random)
        is_direct = self._is_direct(endpoint) and not (gateways and sni == self.target_sni)
        return [endpoint.address, *gateways] if is_direct else gateways

    async def _race_dials(
        self, endpoint: Endpoint, group: ConnectionGroup, addresses: Sequence[Address], sni: str
    ) -> Upstream | DialFailure:
        """Dials `addresses` in turn, overlapping slow dials. Returns the first connection, or a failure."""
        left = list(addresses)
        dials: dict[asyncio.Task[Upstream | DialFailure], Address] = {}
        stagger_s = min(STAGGER_S, self.connect_timeout_s / len(left))
        failures: list[DialFailure] = []
        try:
            async with asyncio.timeout(self.connect_timeout_s):
                while left or dials:
                    if left:
                        address = left.pop(0)
                        dial = self._dial(endpoint, group, address, sni)
                        dials[self.tasks.spawn(dial, f"dial {endpoint.key} at {address}")] = address
                    done, _ = await asyncio.wait(
                        dials, timeout=stagger_s if left else None, return_when=asyncio.FIRST_COMPLETED
                    )
                    for task in done:
                        address = dials.pop(task)
                        result = task.result()
                        if isinstance(result, Upstream):
                            for overtaken in addresses[: addresses.index(address)]:
                                self.mark_suspect(endpoint, overtaken)
                            return result
                        failures.append(result)
                        if result.has_no_route:  # a live gateway has answered, so skip this address now
                            left = [other_address for other_address in left if other_address != address]
        except TimeoutError:
            where = self.format_address(next(iter(dials.values())))
            failures.append(DialFailure(f"{where}: no answer in {self.connect_timeout_s:g} s"))
        finally:
            for task in dials:
                if not task.cancel() and not task.cancelled() and isinstance(late := task.result(), Upstream):
                    late.abort()
        # Report the most useful failure: a refused certificate, then a gateway's alert, then a closed port.
        return min(failures, key=lambda failure: (failure.refused, not failure.has_no_route))

    async def _dial(
        self, endpoint: Endpoint, group: ConnectionGroup, address: Address, sni: str
    ) -> Upstream | DialFailure:
        upstream = self._begin_connection(endpoint, group)
        upstream.sni = sni
        try:
            await self.dialer.dial(address, upstream)
            # Time the round trip after the dial, which may have waited for a broken link to recover.
            began = self.outbox.clock()
            await upstream.ready
        except (OSError, UnicodeError, Unavailable) as error:  # UnicodeError: a host name with a bad label
            self.drop_connection(upstream)
            failure = _to_dial_failure(error)
            return failure._replace(why=f"{self.format_address(address)}: {failure.why}"[:REASON_CHARS_MAX])
        except asyncio.CancelledError:
            self.drop_connection(upstream)
            raise
        if upstream.transport is not None:
            self.paths[upstream] = Path(address, self.outbox.clock() - began, self.lets_gateway_pick(sni))
        return upstream

    def drop_connection(self, upstream: Upstream) -> None:
        self.handshaking.discard(upstream)
        upstream.abort()

    def format_address(self, address: Address) -> str:
        return f"mesh gateway {address}" if address in self.gateways.healthy else str(address)

    def mark_suspect(self, endpoint: Endpoint, address: Address) -> None:
        self.gateways.record_failure(address, self.outbox.clock())
        if address == endpoint.address and endpoint in self._direct:
            self._direct[endpoint].verified = False

    def add_connection(self, upstream: Upstream, replaces: Sequence[Upstream] = ()) -> None:
        self.handshaking.discard(upstream)
        endpoint = upstream.endpoint
        path = self.paths.get(upstream)
        if path is not None and path.is_gateway_picked:
            self.mark_suspect(endpoint, endpoint.address)  # the direct address no longer reaches it
        if path is None or endpoint.removed or not self._can_dial(endpoint, path.address):
            upstream.retire()
        elif not upstream.retired:
            upstream.group.conns.append(upstream)
            for old in replaces:
                old.retire()
            self.gateways.record_success(path.address)
            self.pool.on_connected(endpoint)
        self.dispatch_pending(endpoint)

    def on_connection_lost(self, upstream: Upstream) -> None:
        self.handshaking.discard(upstream)
        self.paths.pop(upstream, None)
        super().on_connection_lost(upstream)

    def should_replace(self, upstream: Upstream) -> bool:
        """Whether `upstream` is the endpoint's first connection to an instance that the gateway picked."""
        return (
            upstream in self.paths
            and self.paths[upstream].is_gateway_picked
            and not self.is_gateway_picked(upstream.endpoint)
        )

    def probe_direct(self, endpoint: Endpoint) -> None:
        """Tries the instance's own address in the background, as it may not be routable from here."""
        if not (self._try_direct and endpoint.address.port) or endpoint.removed:
            return
        direct = self._direct.setdefault(endpoint, DirectPath())
        if direct.claim_attempt(self.outbox.clock()):
            self.tasks.spawn(self._run_direct_probe(endpoint, direct), f"probe {endpoint.address}")

    async def _run_direct_probe(self, endpoint: Endpoint, direct: DirectPath) -> None:
        result = await self._race_dials(endpoint, endpoint, [endpoint.address], endpoint.sni)
        if isinstance(result, Upstream):
            direct.record_success()
            self.add_connection(result, replaces=endpoint.all_conns())
            self.outbox.flush()


def is_responsive(upstream: Upstream) -> bool:
    return not upstream.retired and (upstream.received_since_tick or upstream.silent_s < REDIAL_S)


def _to_dial_failure(error: Exception) -> DialFailure:
    if isinstance(error, ssl.SSLError):
        reason = getattr(error, "reason", "")
        return DialFailure(_ALERTS.get(reason) or str(error), reason in _ALERTS, reason == _NO_ROUTE)
    why = str(error) or "the connection was closed during the handshake"
    return DialFailure(why, refused=isinstance(error, ConnectionError))
