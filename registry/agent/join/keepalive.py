"""Renews an agent's certificate, and holds its lease at one server.

If that server does not answer, the agent tries the next server at once, because a silent node turns critical.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Protocol

import grpc
import structlog
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from weft.kernel.aio import Tasks
from weft.kernel.backoff import opening_timeout_s
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError
from weft.mesh_client.heartbeats import own_troubles
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.server_roots import may_follow, roots_digest

from ...identity.old_key import issued_at_s
from ...liveness.limits import REPLY_TIMEOUT_S
from .channel import ServerChannel
from .errors import CertificateRefused, JoinRefused, ServersUnreachable
from .files import Membership, MembershipFiles
from .schedule import (
    HANDSHAKE_S_MAX,
    HANDSHAKE_S_MIN,
    SLEEP_S_MAX,
    failover_delay_s,
    new_root_delay_s,
    rebalance_after_s,
    refusal_backoff_s,
    renew_at,
    renewal_retry_s,
    renewal_timeout_s,
)

log = structlog.get_logger(__name__)

CONNECT_TIMEOUT_S = 3.0  # the first timeout for a lease's first reply
CONNECT_TIMEOUT_S_MAX = 12.0  # that timeout grows up to this
# The reply timeout while the servers check whether another machine still holds this node's lease. It covers a
# heartbeat and a log write.
CHALLENGE_TIMEOUT_S = 8.0
ADDRESSES_MAX = 32  # server addresses that the agent remembers, both current and former
type _LeaseCall = grpc.aio.StreamStreamCall[pb.LeaseRequest, pb.LeaseReply]


TOKEN_DELETED = "the agent's token was deleted"


class TokenCache(Protocol):
    """See `RemoteCallers`."""

    def cached_names(self) -> frozenset[str]: ...

    async def renew(self, names: Collection[str]) -> None: ...


class KeepAlive:
    """Holds the lease and renews the certificate, in two background tasks.

    `hello` describes the node for each new connection. `lease_server` is the address of the server that
    granted the lease, or "". `failure` is the error of the last failed attempt. Renewals follow the servers'
    clock, so that a wrong local clock neither hurries nor delays them.
    """

    def __init__(
        self,
        membership: Membership,
        files: MembershipFiles,
        hello: Callable[[], pb.Hello],
        clock: Clock,
        draw: Callable[[], float],
        on_reply: Callable[[pb.LeaseReply], None] = lambda _: None,
        admit: Callable[[str, pb.Lineage], None] = lambda _address, _lineage: None,
    ) -> None:
        self.membership = membership
        self.lease_server = ""
        self.is_lease_pending = False  # the servers have yet to decide which machine holds the lease
        self.is_leaderless = False  # the lease's server has no leader
        self.failure = ""
        self.token_cache: TokenCache | None = None  # set it before `start`
        self.is_leaving = False  # see `Ending`; set it before `close`
        self.is_refused = False  # a server has refused the certificate
        self.lacks_token = False  # a server has said that the agent's token was deleted
        self.clock_ahead_s = 0.0  # this machine's time minus the servers' time
        self._server_clock: float | None = None  # the servers' time minus the monotonic clock
        self._on_reply = on_reply
        self._admit = admit  # raises ServersUnreachable for a server that the agent must not use
        self._unpaused = asyncio.Event()
        self._unpaused.set()
        self._files = files
        self._hello = hello
        self._clock = clock
        self._random = draw
        self._server_index = int(draw() * 1_000_000)
        self._reconnect_requested = asyncio.Event()
        self._root_changed = asyncio.Event()
        self._saved_roots_pem = membership.registry_ca_pem
        self._is_closing = False
        self._must_announce_exit = False  # the servers count the agent as alive, also between two leases
        self._tasks = Tasks()

    def start(self) -> None:
        self._tasks.spawn_loop(self._renewal_loop, "renewing the agent's certificate")
        self._lease = self._tasks.spawn_loop(self._lease_loop, "holding the agent's lease")

    async def close(self) -> None:
        """Stops holding the lease and renewing the certificate.

        First notifies the server, which then gives the agent time to restart.
        """
        self._is_closing = True
        self._reconnect_requested.set()
        if self._must_announce_exit:
            await asyncio.wait((self._lease,), timeout=REPLY_TIMEOUT_S)
        await self._tasks.close()

    def pause(self, is_paused: bool) -> None:
        """A paused agent asks for no lease and no certificate."""
        (self._unpaused.clear if is_paused else self._unpaused.set)()

    def reconnect(self) -> None:
        """Reopens the lease stream at once, which sends the node's current description to the server."""
        self._reconnect_requested.set()

    async def adopt_membership(self, joined: Membership) -> None:
        """Uses and saves the membership from a new join."""
        self._set_membership(joined.after(self.membership))
        await self._files.save_rejoined(self.membership)

    async def update_cluster_info(self, cluster: pb.Cluster, now_ms: int) -> None:
        """Takes the servers' time, root certificates and addresses from a cluster lookup. The new addresses
        go first, and the old ones stay until a lease reply replaces the list."""
        self._record_server_time(now_ms)
        addresses = self.membership.agent_addresses
        is_news = not set(cluster.agent_addresses) <= set(addresses)
        if cluster.agent_addresses and (is_news or self.is_leaderless):
            merged = tuple(dict.fromkeys((*cluster.agent_addresses, *addresses)))
            self._update_membership(agent_addresses=merged[:ADDRESSES_MAX])
            self._server_index = int(self._random() * len(cluster.agent_addresses))
            self.reconnect()
        if cluster.registry_ca_pem:
            self._update_membership(registry_ca_pem=cluster.registry_ca_pem)

    def _update_membership(self, **fields: Any) -> None:
        if (changed := replace(self.membership, **fields)) != self.membership:
            self.membership = changed.after(self.membership)
            self._files.save_later(self.membership)

    def _set_membership(self, certified: Membership) -> None:
        self.membership = certified
        self.is_refused = False
        self.failure = ""
        self._root_changed.clear()
        self._reconnect_requested.set()

    def local_time(self) -> float:
        return self._clock.wall()

    def server_time(self) -> float:
        """The servers' time in Unix seconds. Uses the local clock until a server has sent its time."""
        return (
            self._clock.wall() if self._server_clock is None else self._server_clock + self._clock.monotonic()
        )

    def _record_server_time(self, now_ms: int) -> None:
        if now_ms:  # a reply that grants no lease has no time
            self._server_clock = now_ms / 1000 - self._clock.monotonic()
            self.clock_ahead_s = self._clock.wall() - now_ms / 1000

    # The certificate

    async def _renewal_loop(self) -> None:
        while True:
            await self._wait_until_renewal()
            await self._unpaused.wait()
            try:
                await self.renew()
            except WeftError as error:
                ends_s = self.membership.not_after_s
                now = self.server_time()
                if now < ends_s and not self.is_refused:  # otherwise `Member` logs the problem
                    log.warning(
                        "agent certificate renewal failed; retrying",
                        error=str(error),
                        left_s=round(ends_s - now),
                    )
                await asyncio.sleep(renewal_retry_s(ends_s, now, self._random()))

    async def _wait_until_renewal(self) -> None:
        draw = self._random()
        while True:
            now = self.server_time()
            membership = self.membership
            due_s = renew_at(membership.not_before_s, membership.not_after_s, draw) - now
            if due_s <= 0:
                return
            if self._root_changed.is_set():
                await asyncio.sleep(min(due_s, new_root_delay_s(membership.not_after_s, now, self._random())))
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(min(due_s, SLEEP_S_MAX)):
                    await self._root_changed.wait()

    async def renew(self) -> None:
        """Gets and saves a new certificate, for a new key. Raises JoinRefused, ServersUnreachable."""
        key = ec.generate_private_key(ec.SECP256R1())
        csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
        before = self.membership
        channel = ServerChannel(before, self._address())
        timeout_s = renewal_timeout_s(self.membership.not_after_s, self.server_time())
        try:
            answer = await channel.renew(csr.public_bytes(Encoding.DER), timeout_s)
            self._admit(channel.address, answer.lineage)
        except ServersUnreachable:
            self._skip_server(channel.address)
            raise
        finally:
            await channel.close()
        issued = Membership.from_response(before.node, key, answer).after(self.membership)
        renewed = replace(issued, acl_accessor_id=before.acl_accessor_id, acl_secret=before.acl_secret)
        if self.membership.key_pem != before.key_pem:  # the agent has joined again meanwhile
            return
        self._files.save_later(renewed)
        # Without a lease, an agent whose clock is ahead would otherwise renew again at once.
        self._record_server_time(int(issued_at_s(renewed.not_before_s, renewed.not_after_s) * 1000))
        self._set_membership(renewed)
        log.info("agent certificate renewed", expires=renewed.not_after_s)

    def _address(self) -> str:
        addresses = self.membership.agent_addresses
        return addresses[self._server_index % len(addresses)]

    def _skip_server(self, address: str) -> None:
        """Moves to the next server, unless the other task (renewal or lease) already left `address`."""
        if self._address() == address:
            self._server_index += 1

    # The lease

    async def _lease_loop(self) -> None:
        failures = 0
        warned = set[str]()
        while not self._is_closing or self._must_announce_exit:
            await self._unpaused.wait()
            if not self._is_closing:
                self._reconnect_requested.clear()
            servers = len(self.membership.agent_addresses)
            handshake_s = opening_timeout_s(HANDSHAKE_S_MIN, HANDSHAKE_S_MAX, failures, servers)
            connect_s = opening_timeout_s(CONNECT_TIMEOUT_S, CONNECT_TIMEOUT_S_MAX, failures, servers)
            channel = ServerChannel(self.membership, self._address(), handshake_s)
            try:
                if await self._hold_lease(channel, connect_s):
                    failures = 0  # the agent chose to reconnect, which is no failure
                    warned = set()
                    continue
                raise ServersUnreachable(f"{channel.address} closed the agent's lease stream")
            except WeftError as error:
                failures = 1 if self.lease_server else failures + 1
                self._must_announce_exit &= failures <= len(self.membership.agent_addresses)
                warned = set() if self.lease_server else warned
                if channel.address not in warned:
                    log.warning("failed to renew the agent's lease; retrying", error=str(error))
                    warned.add(channel.address)
                self._skip_server(channel.address)
                refused = isinstance(error, JoinRefused)
                if not self._reconnect_requested.is_set():  # else it concerns the old certificate or address
                    self.failure = str(error)
                    self.is_refused |= isinstance(error, CertificateRefused)
            finally:
                self.lease_server = ""
                self.is_lease_pending = False
                self.is_leaderless = False
                await channel.close()
            draw = 0.5 + self._random() / 2
            delay_s = refusal_backoff_s(draw) if refused else failover_delay_s(failures, draw)
            await self._wait_for_reconnect(delay_s)

    async def _hold_lease(self, channel: ServerChannel, connect_s: float) -> bool:
        """Holds the lease. Returns True if the agent wants to reconnect, as with a new certificate, and False
        if the server ends the lease. Raises JoinRefused, ServersUnreachable."""
        call = channel.open_lease()
        listed: frozenset[str] | None = None
        leave_at = self._clock.monotonic() + rebalance_after_s(self._random())
        try:
            await self._send(call, pb.LeaseRequest(hello=self._hello()), connect_s)
            while True:
                first_reply_s = max(CHALLENGE_TIMEOUT_S, connect_s) if self.is_lease_pending else connect_s
                reply = await self._read(call, REPLY_TIMEOUT_S if self.lease_server else first_reply_s)
                if reply is None:
                    return False
                self._admit(channel.address, reply.lineage)
                self.lacks_token = reply.lacks_token
                if reply.lacks_token:
                    raise JoinRefused(TOKEN_DELETED)
                self.failure = ""
                self.is_refused = False
                self.is_lease_pending = reply.waits
                self.lease_server = "" if reply.waits or reply.held_by else channel.address
                self._must_announce_exit = bool(self.lease_server)
                self.is_leaderless = reply.is_leaderless
                self._record_server_time(reply.now_unix_ms)
                self._on_reply(reply)
                if reply.held_by:
                    return True
                if reply.waits:
                    continue
                self._apply_reply(reply)
                if reply.outdated_tokens and self.token_cache:
                    await self.token_cache.renew(frozenset(reply.outdated_tokens))
                elif await self._wait_for_reconnect(reply.keepalive_ms / 1000):
                    if self._is_closing:
                        await self._end_lease(call)
                    return True
                if self._clock.monotonic() >= leave_at:
                    self._server_index = int(self._random() * 1_000_000)
                    return True
                keepalive = pb.KeepAlive(troubles=own_troubles(), server_roots_digest=self._saved_roots())
                if self.token_cache and (names := self.token_cache.cached_names()) != listed:
                    keepalive.cached_tokens.CopyFrom(pb.CachedTokens(names=names))
                    listed = names
                await self._send(call, pb.LeaseRequest(keepalive=keepalive), REPLY_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            raise channel.translate_error(error) from None
        except TimeoutError:
            raise ServersUnreachable(f"{channel.address} does not answer") from None
        except asyncio.InvalidStateError:  # grpc raises it on a write to a stream that has ended
            raise ServersUnreachable(f"{channel.address} closed the agent's lease stream") from None
        finally:
            call.cancel()

    async def _end_lease(self, call: _LeaseCall) -> None:
        """Asks the server to end the lease, and waits."""
        self._must_announce_exit = False
        with suppress(grpc.aio.AioRpcError):
            await self._send(
                call, pb.LeaseRequest(ending=pb.Ending(is_leaving=self.is_leaving)), REPLY_TIMEOUT_S
            )
            await self._read(call, REPLY_TIMEOUT_S)

    async def _send(self, call: _LeaseCall, request: pb.LeaseRequest, within_s: float) -> None:
        async with asyncio.timeout(within_s):
            await call.write(request)

    async def _read(self, call: _LeaseCall, within_s: float) -> pb.LeaseReply | None:
        async with asyncio.timeout(within_s):
            reply = await call.read()
        return reply if isinstance(reply, pb.LeaseReply) else None

    def _apply_reply(self, reply: pb.LeaseReply) -> None:
        membership = self.membership
        self._update_membership(
            agent_addresses=_updated_addresses(membership.agent_addresses, reply.agent_addresses),
            grpc_addresses=_updated_addresses(membership.grpc_addresses, reply.grpc_addresses),
            https_addresses=_updated_addresses(membership.https_addresses, reply.https_addresses),
        )
        if reply.server_roots_pem and may_follow(membership.registry_ca_pem, reply.server_roots_pem):
            self._update_membership(registry_ca_pem=reply.server_roots_pem)
        if reply.signing_key_id and reply.signing_key_id.hex() != self.membership.signing_key_id:
            self._root_changed.set()

    def _saved_roots(self) -> bytes:
        """Returns the digest of the servers' roots that a restart would bring back."""
        if self._files.is_saved:
            self._saved_roots_pem = self.membership.registry_ca_pem
        return roots_digest(self._saved_roots_pem)

    async def _wait_for_reconnect(self, seconds: float) -> bool:
        try:
            async with asyncio.timeout(seconds):
                await self._reconnect_requested.wait()
        except TimeoutError:
            return False
        return True


def _updated_addresses(current: tuple[str, ...], received: Sequence[str]) -> tuple[str, ...]:
    """Returns `received`, or `current` if `received` is empty (the usual case) or differs only in order."""
    return tuple(received) if received and set(received) != set(current) else current
