"""The line to the registry: gRPC over TLS, the registry's own root pinned, the credential on every call."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, NoReturn

import grpc
import grpc.aio

from weft.pb.mesh.v1 import mesh_pb2, mesh_pb2_grpc, observe_pb2

from ..kernel.aio import Tasks
from ..kernel.clock import utc_now
from ..kernel.credential import Credential
from ..kernel.errors import ConfigError
from ..kernel.limits import CONFIG_MESSAGE_BYTES_MAX
from ..kernel.own_address import has_moved, is_own, own_address
from ..kernel.timestamps import rfc3339
from . import DATA_PLANE_KEY, PROBLEMS_MAX
from .errors import CallBroken, CredentialRejected, RegistryUnreachable

SIGN_TIMEOUT_S = 10.0  # a signature takes milliseconds; a leader election seconds
DETAIL_CHARS_MAX = 300
ADDRESS_LOOK_S = 1.0  # a proxy is unreachable until it hears of its machine's new address
_OUTDATED = ("certificate has expired", "certificate is not yet valid")  # as gRPC's TLS says it
Resources = Mapping[str, mesh_pb2.Resource]

_OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_receive_message_length", CONFIG_MESSAGE_BYTES_MAX),
    # A registry that vanished without a FIN is noticed within 40 s.
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),  # what newer gRPC goes by, else 60 s
    ("grpc.http2.max_pings_without_data", 0),
    # The waiting between attempts is ours (renewal.backoff_s): gRPC's own must not add to it.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 2_000),  # no pause: the time for a handshake
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.enable_retries", 0),
    # A proxy named in the environment is meant for web browsers, not for the control plane.
    ("grpc.enable_http_proxy", 0),
)


class Session:
    """Calls the registry at one of its addresses; `next_address` moves on to another.

    `newest` gives the addresses as they are now, or none if they are not known. Every method raises
    RegistryUnreachable, or CredentialRejected when the registry refuses us.
    """

    def __init__(
        self,
        credential: Credential,
        addresses: Sequence[str] = (),
        newest: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        self._newest = tuple if addresses else newest
        self._metadata = (credential.metadata(),)
        self._root = credential.registry_ca_pem.encode()
        self._addresses = tuple(addresses or credential.registry_addresses)
        self._turn = 0
        self._channel: grpc.aio.Channel | None = None
        self._outbox: asyncio.Queue[mesh_pb2.SubscribeRequest] | None = None  # of the open subscription
        self._subscription: Any = None

    @property
    def address(self) -> str:
        return self._addresses[self._turn % len(self._addresses)]

    async def next_address(self) -> None:
        """The next call goes to the address after this one, or to the first of new addresses."""
        if (newest := tuple(self._newest())) and newest != self._addresses:
            self._addresses, self._turn = newest, 0
            await self.close()
        elif len(self._addresses) > 1:
            self._turn += 1
            await self.close()

    async def close(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            await channel.close(grace=None)

    async def sign(self, csr_der: bytes) -> mesh_pb2.SignCertificateResponse:
        """Our certificate for the key of this CSR."""
        request = mesh_pb2.SignCertificateRequest(csr_der=csr_der)
        with self._translated():
            return await self._stub().SignCertificate(
                request, timeout=SIGN_TIMEOUT_S, metadata=self._metadata
            )

    async def subscribe(
        self, hello: mesh_pb2.Hello, take: Callable[[mesh_pb2.Delta], Awaitable[mesh_pb2.Ack]]
    ) -> NoReturn:
        """Hands each delta to `take` and sends the Ack it answers; returns never. What `take` raises
        ends the stream and travels on."""
        outbox: asyncio.Queue[mesh_pb2.SubscribeRequest] = asyncio.Queue()
        outbox.put_nowait(mesh_pb2.SubscribeRequest(hello=hello))
        self._outbox, tasks = outbox, Tasks()
        tasks.spawn(self._close_when_moved(), "this machine's address")
        try:
            async with self._stream(self._stub().Subscribe, _drained(outbox)) as stream:
                self._subscription = stream
                async for delta in stream:
                    outbox.put_nowait(mesh_pb2.SubscribeRequest(ack=await take(delta)))
        finally:
            self._outbox = self._subscription = None
            await tasks.close()
        raise RegistryUnreachable(f"registry {self.address} ended the stream")

    async def _close_when_moved(self) -> None:
        """gRPC would take 40 s to find that a connection from a lost address is dead."""
        server = self.address
        with suppress(ConfigError):  # there is no route, so the call fails by itself
            own = await asyncio.to_thread(own_address, (server,))
            while is_own(own) or not await asyncio.to_thread(has_moved, own, server):  # noqa: ASYNC110 - no event
                await asyncio.sleep(ADDRESS_LOOK_S)
            await self.close()

    async def observe(
        self,
        told: AsyncIterator[observe_pb2.Observation],
        asked: Callable[[observe_pb2.ObservationRequest], None],
    ) -> NoReturn:
        """Sends what `told` yields and hands each request to `asked`; returns never.

        When `told` ends, the server reads the rest and ends the stream.
        """
        async with self._stream(self._stub().Observe, told) as stream:
            async for request in stream:
                asked(request)
        raise RegistryUnreachable(f"registry {self.address} ended the stream")

    def tell(self, open_: mesh_pb2.Open) -> None:
        """Sends what is open, if there is a subscription to send it on."""
        if self._outbox is not None and self._outbox.empty():
            self._outbox.put_nowait(mesh_pb2.SubscribeRequest(open=open_))

    async def report(self, data_plane: mesh_pb2.DataPlane) -> None:
        """Sends the state of an xDS client, if the subscription's server takes it. An older one does not."""
        stream, outbox = self._subscription, self._outbox
        if stream and outbox and DATA_PLANE_KEY in await stream.initial_metadata():
            outbox.put_nowait(mesh_pb2.SubscribeRequest(data_plane=data_plane))

    def _stub(self) -> "mesh_pb2_grpc.MeshAsyncStub":
        if self._channel is None:
            pinned = grpc.ssl_channel_credentials(root_certificates=self._root)
            self._channel = grpc.aio.secure_channel(self.address, pinned, options=_OPTIONS)
        return mesh_pb2_grpc.MeshStub(self._channel)

    @asynccontextmanager
    async def _stream(self, method: Any, told: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """What the registry answers while it is sent what `told` yields. Given to grpc.aio, that iterator
        would be waited for after the end of its call."""
        stream, tasks = method(metadata=self._metadata), Tasks()
        tasks.spawn(_send(stream, told), "what the registry is told")
        try:
            with self._translated():
                yield stream
        finally:
            stream.cancel()
            await tasks.close()

    @contextmanager
    def _translated(self) -> Iterator[None]:
        """Around each call: what gRPC raises is said in our terms, with the address that was called."""
        address = self.address
        try:
            yield
        except grpc.aio.AioRpcError as error:
            if _is_cancelled():  # it came while the call was begun, and grpc.aio has forgotten it
                raise asyncio.CancelledError from None
            raise _of_rpc(error, address) from None
        except asyncio.CancelledError:
            if _is_cancelled():
                raise
            # Nobody cancels us: `next_address` or `close` took the channel from under the call.
            raise RegistryUnreachable(f"registry {address}: the connection was given up") from None


def merged(held: Resources, delta: mesh_pb2.Delta) -> dict[str, mesh_pb2.Resource]:
    """What `delta` makes of the resources held."""
    removed = frozenset(delta.removed)
    kept = {name: resource for name, resource in held.items() if name not in removed}
    return kept | {resource.name: resource for resource in delta.upserts}


def applied(delta: mesh_pb2.Delta, problems: Sequence[str]) -> mesh_pb2.Ack:
    """The answer to a delta that was taken, but for the parts that `problems` name."""
    more = [f"{len(problems) - PROBLEMS_MAX} more"] if len(problems) > PROBLEMS_MAX else []
    return mesh_pb2.Ack(nonce=delta.nonce, problems=[*problems[:PROBLEMS_MAX], *more])


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


def _of_rpc(error: grpc.aio.AioRpcError, address: str) -> CredentialRejected | RegistryUnreachable:
    if error.code() is grpc.StatusCode.UNAUTHENTICATED:
        return CredentialRejected(
            f"registry {address} rejected the credential: it was withdrawn, or its instance "
            "deregistered; register the service again"
        )
    detail = " ".join((error.details() or "").split())[:DETAIL_CHARS_MAX]
    if outdated := next((it for it in _OUTDATED if it in detail), None):
        return RegistryUnreachable(
            f"registry {address}: its {outdated} at {rfc3339(utc_now())}; "
            "check the clock of this machine, then that of the server"
        )
    kind = CallBroken if error.code() is grpc.StatusCode.INTERNAL else RegistryUnreachable
    return kind(f"registry {address}: {error.code().name} {detail}")


async def _send(stream: Any, told: AsyncIterator[Any]) -> None:
    """Until the stream ends: its reader says why."""
    with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
        async for each in told:
            await stream.write(each)
        await stream.done_writing()


async def _drained(
    outbox: asyncio.Queue[mesh_pb2.SubscribeRequest],
) -> AsyncIterator[mesh_pb2.SubscribeRequest]:
    while True:
        yield await outbox.get()
