"""The gRPC connection to the registry. TLS pins the registry's root; every call carries the credential."""

import asyncio
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, NoReturn

import grpc
import grpc.aio

from weft.pb.mesh.v1 import mesh_pb2, mesh_pb2_grpc, observe_pb2
from weft.pb.mesh.v1.trouble_pb2 import Trouble

from ..host.own_address import has_address_changed, is_local_address, own_address
from ..identity.credential import ADDRESSES_MAX, SUSPENDED, Credential, is_server_address
from ..kernel import codes
from ..kernel.aio import Tasks, next_tick
from ..kernel.backoff import opening_timeout_s
from ..kernel.clock import utc_now
from ..kernel.codes import Code
from ..kernel.errors import ConfigError
from ..kernel.limits import CONFIG_MESSAGE_BYTES_MAX
from ..kernel.outgoing.channels import handshake_timeout, open_channel
from ..kernel.timestamps import rfc3339
from ..protocol.features import HEARTBEATS, ONE_HEARTBEAT, SERVERS
from ..protocol.lineage import METADATA_KEY as LINEAGE_KEY
from ..protocol.lineage import Lineage
from . import PROBLEMS_MAX, PROCESS_ID_BYTES
from .errors import CallBroken, CredentialRejected, CredentialSuspended, RegistryUnreachable
from .heartbeats import Watchdog, own_troubles
from .links import Links, RegistryChannel
from .patches import apply_patch
from .pinned_roots import PinnedRoots
from .server_list import ServerList

SIGN_TIMEOUT_S = 10.0  # a signature takes milliseconds; a leader election seconds

# Bounds of the handshake time-out.
HANDSHAKE_S_MIN = 2.0
HANDSHAKE_S_MAX = 8.0

CLOSE_GRACE_S = 1.0  # lets the other calls of a failed channel end with their own error
DETAIL_CHARS_MAX = 300
ADDRESS_POLL_S = 1.0  # how often to check for a new local IP; a proxy is unreachable until it notices one
TROUBLES_POLL_S = 1.0
_OUTDATED = ("certificate has expired", "certificate is not yet valid")  # gRPC's TLS error texts
Resources = Mapping[str, mesh_pb2.Resource]

_OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_receive_message_length", CONFIG_MESSAGE_BYTES_MAX),
    # A registry that vanished without a FIN is noticed within 15 s.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),  # newer gRPC's keep-alive timeout; 60 s by default
    ("grpc.http2.max_pings_without_data", 0),
    # `renewal.backoff_s` sets the pause between attempts. gRPC's own back-off must not add to it.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.enable_retries", 0),
    # A fixed window. gRPC would measure the link after each heartbeat: a third of an idle sidecar's wake-ups.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 * 1024 * 1024),
)


class Session:
    """Calls the registry at one server, `address`. `next_address` moves on to another.

    The session begins with the servers in the credential, and then follows the list that a server announces
    on the subscription. It passes each new list to `on_servers`, so that the next session can `begin_with`
    it. An address proves nothing: every server must present a certificate under one of `roots`.

    `newest` returns the addresses that another source knows now, or (). They replace those in the credential.
    If `addresses` are given, the session uses only these, in their order.

    Sessions with the same `shared` links prefer the same server, and have one connection to it.

    Every call raises RegistryUnreachable, or CredentialRejected if the registry refuses the credential.
    """

    def __init__(
        self,
        credential: Credential,
        addresses: Sequence[str] = (),
        newest: Callable[[], Awaitable[Sequence[str]]] | None = None,
        on_servers: Callable[[tuple[str, ...]], None] = lambda _: None,
        shared: Links | None = None,
    ) -> None:
        self._links = shared or Links()
        self._is_shared = shared is not None
        self._has_fixed_addresses = bool(addresses)
        self._newest = None if addresses else newest
        self._on_servers = on_servers
        self._credential = credential
        self._lineage = Lineage()  # the newest that a server has sent; older branches refuse our calls
        self.roots = PinnedRoots(credential.registry_ca_pem)
        self._given = tuple(addresses) or shuffled(credential.registry_addresses)
        self.learned: tuple[str, ...] = ()  # the last list that a server has announced
        self._servers = ServerList((), lambda: 0.0, time.monotonic())  # it keeps the order that it is given
        self._use_servers(self._given)
        self.address = self._given[0]
        self._tried: set[str] = set()  # the servers that have failed since the last delta
        self._link: RegistryChannel | None = None
        self._calls: set[grpc.aio.Call] = set()
        self._reported: list[Trouble] = []
        self._outbox: asyncio.Queue[mesh_pb2.SubscribeRequest] | None = None  # None unless subscribed
        self._failed_openings = 0  # subscriptions in a row to which no server responded
        self._failed_dials = 0  # channels in a row that never connected
        self.has_unsaved_rules: Callable[[], bool] = lambda: False  # a restart would bring back older rules
        self.other_processes: Callable[[], int] = lambda: 0  # of this instance, as after a hot restart
        self._process_id = os.urandom(PROCESS_ID_BYTES)

    @property
    def _root(self) -> bytes:
        return self.roots.pem.encode()

    @property
    def _metadata(self) -> tuple[tuple[str, str], ...]:
        lineage = [(LINEAGE_KEY, self._lineage.to_text())] if self._lineage.restored_ms else []
        return self._credential.metadata(), *lineage

    def begin_with(self, learned: Sequence[str]) -> None:
        """Puts servers that were learned earlier before those in the credential. Use it before any call."""
        if learned and not self._has_fixed_addresses:
            self.learned = tuple(learned)
            self._add_servers_first(self.learned, self._given)
            self.address = self._servers.addresses[0]

    async def next_address(self) -> None:
        """Switches to the next server, and closes the current channel. With only one server, it stays."""
        await self._read_newest()
        self._servers.mark_failed(self.address, time.monotonic())
        self._tried.add(self.address)
        if (address := self._usual_address() or self._servers.addresses[0]) != self.address:
            self.address = address
            await self.close()
            self._links.chosen[self] = self._root, self.address

    def _usual_address(self) -> str:
        usual = self._links.usual_addresses(self._root)
        return next((it for it in usual if it in self._servers.addresses and it not in self._tried), "")

    async def _read_newest(self) -> None:
        newest = tuple(await self._newest()) if self._newest else ()
        if newest and set(newest) != set(self._given):
            self._given = newest
            self._add_servers_first(newest, self.learned)

    def _on_announcement(self, announced: Sequence[str]) -> None:
        """Replaces the list of servers with the one that the connected server has sent."""
        addresses = tuple(filter(is_server_address, announced))[:ADDRESSES_MAX]
        if self.address not in addresses:
            # We reach this server through NAT or a balancer, so the servers' own addresses may not work here.
            self._use_servers((*self._given, *self.learned, *shuffled(addresses)))
            return
        self._use_servers(shuffled(addresses))
        if set(addresses) != set(self.learned):
            self.learned = addresses
            self._on_servers(addresses)

    def _add_servers_first(self, first: Sequence[str], others: Sequence[str]) -> None:
        self._use_servers((*first, *shuffled(others)))
        for address in shuffled(first):
            self._servers.prefer(address)

    def _use_servers(self, addresses: Sequence[str]) -> None:
        self._servers.update(addresses, time.monotonic())

    async def close(self) -> None:
        """Ends this session's calls. A later call connects again."""
        self._links.chosen.pop(self, None)
        for call in list(self._calls):
            call.cancel()
        link, self._link = self._link, None
        if link is not None:
            await self._links.release(link)

    async def sign(self, csr_der: bytes) -> mesh_pb2.SignCertificateResponse:
        request = mesh_pb2.SignCertificateRequest(csr_der=csr_der)
        link = self._connect()
        stub = mesh_pb2_grpc.MeshStub(link.channel)
        call = stub.SignCertificate(request, timeout=SIGN_TIMEOUT_S, metadata=self._metadata)
        async with self._handle_errors(link, call):
            return await call

    async def subscribe(
        self, hello: mesh_pb2.Hello, take: Callable[[mesh_pb2.Delta], Awaitable[mesh_pb2.Ack]]
    ) -> NoReturn:
        """Passes each delta to `take`, and sends the Ack that it returns. An exception ends the stream."""
        outbox: asyncio.Queue[mesh_pb2.SubscribeRequest] = asyncio.Queue()
        first = mesh_pb2.SubscribeRequest(hello=hello)
        first.hello.process_id = self._process_id
        first.hello.other_processes = self.other_processes()
        first.hello.server_roots_digest = self.roots.saved_digest
        first.hello.features.append(HEARTBEATS)
        if self._is_shared:
            first.hello.features.append(ONE_HEARTBEAT)
        if not self._has_fixed_addresses:
            first.hello.features.append(SERVERS)
        outbox.put_nowait(first)
        tasks = Tasks()
        watchdog = Watchdog(self._failed_openings)
        self._outbox = outbox
        link = self._connect()
        tasks.spawn_loop(partial(self._close_on_address_change, link), "local address watcher")
        tasks.spawn_loop(partial(self._close_on_silence, watchdog), "heartbeat watcher")
        if self._is_shared:
            tasks.spawn_loop(self._report_troubles, "reports of troubles")
        try:
            async with self._stream(link, "Subscribe", _iterate_queue(outbox)) as stream:
                headers = await stream.initial_metadata()
                watchdog.on_open()
                link.watchdogs.add(watchdog)
                self._lineage = self._lineage.after_meeting(Lineage.parse(str(headers.get(LINEAGE_KEY, ""))))
                async for delta in stream:
                    if delta.servers:
                        self._on_announcement(delta.servers)
                        continue
                    if delta.server_roots_pem:
                        self.roots.follow(delta.server_roots_pem)
                        tasks.spawn(self.roots.keep(self.send_heartbeat), "saving the servers' roots")
                        continue
                    self._failed_dials = 0
                    self._failed_openings = 0
                    self._tried.clear()
                    watchdog.is_listening = False
                    outbox.put_nowait(await self._answer(delta, take))
                    watchdog.on_message(delta.heartbeat_ms)
                    if delta.heartbeat_ms:
                        for other in link.watchdogs:
                            other.on_heartbeat(delta.heartbeat_ms)
        except RegistryUnreachable:
            if not watchdog.has_fired:
                raise
            self._failed_openings += 1
            raise RegistryUnreachable(f"registry {link.address} is connected, but does not respond") from None
        finally:
            self._outbox = None
            link.watchdogs.discard(watchdog)
            await tasks.close()
            if link.root != self._root:  # gRPC would dial again by itself, and trust the old roots
                await self.close()
        raise RegistryUnreachable(f"registry {link.address} ended the stream")

    async def _answer(
        self, delta: mesh_pb2.Delta, take: Callable[[mesh_pb2.Delta], Awaitable[mesh_pb2.Ack]]
    ) -> mesh_pb2.SubscribeRequest:
        if delta.heartbeat_ms:
            return self._heartbeat()
        ack = await take(delta)
        ack.has_unsaved_rules = self.has_unsaved_rules()
        return mesh_pb2.SubscribeRequest(ack=ack)

    def _heartbeat(self) -> mesh_pb2.SubscribeRequest:
        self._reported = own_troubles()
        heartbeat = mesh_pb2.Heartbeat(
            troubles=self._reported,
            has_unsaved_rules=self.has_unsaved_rules(),
            other_processes=self.other_processes(),
            server_roots_digest=self.roots.saved_digest,
        )
        return mesh_pb2.SubscribeRequest(heartbeat=heartbeat)

    def send_heartbeat(self) -> None:
        """Tells the server at once of saved rules or an ended process, for which a command may wait."""
        if self._outbox is not None:
            self._outbox.put_nowait(self._heartbeat())

    async def _report_troubles(self) -> None:
        """The server's heartbeats may go to the other sessions."""
        while True:
            await next_tick(TROUBLES_POLL_S)
            if self._outbox is not None and own_troubles() != self._reported:
                self._outbox.put_nowait(self._heartbeat())

    async def _close_on_silence(self, watchdog: Watchdog) -> None:
        """Closes the stream when the server has been silent for too long, and another server is known.

        With only one server the stream stays open, because a new one would just add to that server's work.
        """

        async def can_move() -> bool:
            await self._read_newest()
            return any(address != self.address for address in self._servers.addresses)

        await watchdog.wait_for_silence(can_move)
        await self.close()

    async def _close_on_address_change(self, link: RegistryChannel) -> None:
        """Closes the channel when this machine's IP address changes. gRPC would take 15 s to notice."""
        server = link.address
        with suppress(ConfigError):  # raised if there is no route to the server; the call then fails anyway
            own = await asyncio.to_thread(own_address, (server,))
            while is_local_address(own) or not await asyncio.to_thread(has_address_changed, own, server):
                await next_tick(ADDRESS_POLL_S)
            await self._links.close(link)

    async def observe(
        self,
        observations: AsyncIterator[observe_pb2.Observation],
        on_request: Callable[[observe_pb2.ObservationRequest], None],
    ) -> NoReturn:
        """Sends the observations, and passes each request of the server to the callback.

        When the iterator ends, the server reads the remaining messages and ends the stream.
        """
        async with self._stream(self._connect(), "Observe", observations) as stream:
            async for request in stream:
                on_request(request)
        raise RegistryUnreachable(f"registry {self.address} ended the stream")

    def report_open(self, open_: mesh_pb2.Open) -> None:
        if self._outbox is not None and self._outbox.empty():
            self._outbox.put_nowait(mesh_pb2.SubscribeRequest(open=open_))

    def report_called(self, called: mesh_pb2.Called) -> None:
        if self._outbox is not None:
            self._outbox.put_nowait(mesh_pb2.SubscribeRequest(called=called))

    def report(self, data_plane: mesh_pb2.DataPlane) -> None:
        if self._outbox is not None:
            self._outbox.put_nowait(mesh_pb2.SubscribeRequest(data_plane=data_plane))

    def _connect(self) -> RegistryChannel:
        if self not in self._links.chosen:
            self.address = self._usual_address() or self.address
            self._links.chosen[self] = self._root, self.address
        if self._link is None or not self._link.is_open:
            self._link = self._links.take(self._root, self.address, self._dial)
        return self._link

    def _dial(self) -> grpc.aio.Channel:
        pinned = grpc.ssl_channel_credentials(root_certificates=self._root)
        timeout_s = opening_timeout_s(
            HANDSHAKE_S_MIN, HANDSHAKE_S_MAX, self._failed_dials, len(self._servers.addresses)
        )
        return open_channel(self.address, pinned, (*_OPTIONS, handshake_timeout(timeout_s)))

    @asynccontextmanager
    async def _stream(
        self, link: RegistryChannel, method: str, messages: AsyncIterator[Any]
    ) -> AsyncIterator[Any]:
        """Opens a bidirectional call, and sends the messages from a task of its own. If grpc.aio got the
        iterator, it would keep waiting on it after the call has ended."""
        stream = getattr(mesh_pb2_grpc.MeshStub(link.channel), method)(metadata=self._metadata)
        tasks = Tasks()
        tasks.spawn(_send(stream, messages), "registry stream writer")
        try:
            async with self._handle_errors(link, stream):
                yield stream
        finally:
            stream.cancel()
            await tasks.close()

    @asynccontextmanager
    async def _handle_errors(self, link: RegistryChannel, call: grpc.aio.Call) -> AsyncIterator[None]:
        address = link.address
        self._calls.add(call)
        try:
            yield
        except grpc.aio.AioRpcError as error:
            if _is_cancelled():  # grpc.aio lost the cancellation while it started the call
                raise asyncio.CancelledError from None
            await self._drop_if_failed(link)
            raise _from_rpc_error(error, address) from None
        except asyncio.CancelledError:
            if _is_cancelled():
                raise
            # This task was not cancelled: `next_address` or `close` closed the call's channel.
            raise RegistryUnreachable(f"registry {address}: this client closed the connection") from None
        finally:
            self._calls.discard(call)

    async def _drop_if_failed(self, link: RegistryChannel) -> None:
        """Closes and forgets the channel if it is in TRANSIENT_FAILURE, and counts a failed dial.

        gRPC would go on dialling by itself, without the pauses that protect a starting server.
        """
        if link.is_open and link.channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            self._failed_dials += 1
            await self._links.close(link, CLOSE_GRACE_S)


def shuffled(addresses: Sequence[str]) -> tuple[str, ...]:
    """Returns the server addresses in a random order.

    Each client has its own order, so that the clients of a dead server spread over all other servers.
    """
    return tuple(random.sample(addresses, len(addresses)))


def apply_delta(resources: Resources, delta: mesh_pb2.Delta) -> dict[str, mesh_pb2.Resource]:
    """Returns a copy of `resources` with the delta's removals, upserts and patches applied.

    Raises RegistryUnreachable for a patch that does not fit. Reconnecting cures that, because a new stream
    begins without patches.
    """
    removed = frozenset(delta.removed)
    remaining = {name: resource for name, resource in resources.items() if name not in removed}
    try:
        changed = [apply_patch(resources[patch.resource.name], patch) for patch in delta.patches]
    except (LookupError, ValueError) as error:
        raise RegistryUnreachable(f"applying the registry's patch failed: {error}") from None
    return remaining | {resource.name: resource for resource in (*delta.upserts, *changed)}


def build_ack(delta: mesh_pb2.Delta, problems: Sequence[str]) -> mesh_pb2.Ack:
    """Returns the Ack of an accepted delta. `problems` names the parts that the proxy could not use."""
    more = [f"{len(problems) - PROBLEMS_MAX} more"] if len(problems) > PROBLEMS_MAX else []
    return mesh_pb2.Ack(nonce=delta.nonce, problems=[*problems[:PROBLEMS_MAX], *more])


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


def _code_of(error: grpc.aio.AioRpcError) -> Code:
    trailers: Any = error.trailing_metadata() or ()  # the stubs have the type of the blocking API
    return codes.parse(dict(tuple(trailers)).get(codes.METADATA_KEY, "")).code


def _from_rpc_error(error: grpc.aio.AioRpcError, address: str) -> CredentialRejected | RegistryUnreachable:
    if error.code() is grpc.StatusCode.UNAUTHENTICATED:
        if _code_of(error) is Code.CREDENTIAL_SUSPENDED:
            return CredentialSuspended(f"registry {address} rejected the credential: {SUSPENDED}")
        return CredentialRejected(
            f"registry {address} rejected the credential: it was revoked, or its instance "
            "deregistered; register the service again"
        )
    detail = " ".join((error.details() or "").split())[:DETAIL_CHARS_MAX]
    if outdated := next((marker for marker in _OUTDATED if marker in detail), None):
        return RegistryUnreachable(
            f"registry {address}: its {outdated} at {rfc3339(utc_now())}; "
            "check the clock of this machine, then that of the server"
        )
    kind = CallBroken if error.code() is grpc.StatusCode.INTERNAL else RegistryUnreachable
    return kind(f"registry {address}: {error.code().name} {detail}")


async def _send(stream: Any, messages: AsyncIterator[Any]) -> None:
    """Writes the messages to the stream. Ignores errors, since the stream's reader reports why it ended."""
    with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
        async for message in messages:
            await stream.write(message)
        await stream.done_writing()


async def _iterate_queue(
    outbox: asyncio.Queue[mesh_pb2.SubscribeRequest],
) -> AsyncIterator[mesh_pb2.SubscribeRequest]:
    while True:
        yield await outbox.get()
