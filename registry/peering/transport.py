"""gRPC to a peer: finds an address that answers, carries frames, and translates errors."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError
from weft.kernel.outgoing.channels import open_channel
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.pb.peering.v1.peering_pb2_grpc import PeeringStub
from weft.protocol.peers import tunnel_name

from . import limits
from .dial_paths import DialPath
from .errors import (
    DiallerIsCopy,
    LinkBroken,
    PeeringDeleted,
    PeeringRefused,
    StreamRestart,
    UnknownToPeer,
    sanitise_text,
)

Code = grpc.StatusCode
CLOSE_S = 0.5  # the time allowed for the Close frame; short, since losing it only loses the reason
_OPTIONS = (
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),  # a new attempt inherits no dead connection and no back-off
    ("grpc.max_receive_message_length", limits.FRAME_BYTES_MAX),
)
_CLOSED_BY: dict[Any, type[WeftError]] = {
    pb.Close.CODE_DELETED: PeeringDeleted,
    pb.Close.CODE_COPY: DiallerIsCopy,
    pb.Close.CODE_CHANGE_OVER: StreamRestart,
}
_ENDED = (grpc.aio.BaseError, asyncio.InvalidStateError)


@asynccontextmanager
async def connect(
    paths: Sequence[DialPath], roots_pem: str, name: str
) -> AsyncIterator[tuple[DialPath, Any]]:
    """Dials all `paths`, and yields the first that answers with its gRPC stub. Raises LinkBroken.
    The server must present a certificate for `name`."""
    credentials = grpc.ssl_channel_credentials(roots_pem.encode())
    channels = {dial_path: _open_channel(dial_path, credentials, name) for dial_path in paths}
    try:
        path = await _first_ready(channels)
        for other in channels.keys() - {path}:
            await channels.pop(other).close(None)
        yield path, PeeringStub(channels[path])
    finally:
        for channel in channels.values():
            await channel.close(None)


def _open_channel(path: DialPath, credentials: grpc.ChannelCredentials, name: str) -> grpc.aio.Channel:
    """Opens a TLS channel to a peer, directly or through a mesh gateway. The certificate must bear `name`.

    The `dns:` prefix keeps gRPC from taking a host named `unix` for a Unix socket.
    """
    target = f"{tunnel_name(path.address)}:443" if path.via else path.address
    options = (("grpc.ssl_target_name_override", name), *_OPTIONS)
    return open_channel(f"dns:///{target}", credentials, options, gateway=path.via)


async def _first_ready(channels: dict[DialPath, grpc.aio.Channel]) -> DialPath:
    tasks = Tasks()
    faults = {}
    results: asyncio.Queue[tuple[DialPath, str]] = asyncio.Queue()

    async def attempt(place: int, path: DialPath) -> None:
        await asyncio.sleep(min(place, 4) * limits.STAGGER_S)
        results.put_nowait((path, await _probe(channels[path], path)))

    try:
        for place, path in enumerate(channels):
            tasks.spawn(attempt(place, path), "dialling a peer")
        for _ in channels:
            path, faults[path] = await results.get()
            if not faults[path]:
                return path
    finally:
        await tasks.close()
    first = next(iter(channels))
    tried = ", ".join(
        f"{dial_path} ({faults[dial_path]})" for dial_path in channels if dial_path.via in ("", first.via)
    )
    raise LinkBroken(
        f"no server of the peer answers: {tried}; check its servers and the link, or join with --address"
    )


async def _probe(channel: Any, path: DialPath) -> str:
    """Makes a dummy call, and returns why it failed, or "". gRPC reports connection errors only on a call."""
    try:
        await channel.unary_unary("/weft.peering.v1.Peering/Probe")(b"", timeout=limits.CONNECT_TIMEOUT_S)
    except grpc.aio.AioRpcError as error:
        if error.code() is Code.UNIMPLEMENTED:
            return ""
        details = (error.details() or "").lower()
        causes = {
            "refused": "our gateway refuses the connection" if path.via else "connection refused",
            "alert_access_denied": "our gateway gets no answer there",
            "wrong_version": "no TLS there, so it is not the gRPC port",
            "unrecognized_name": "its gateway leads to no server; set PeerThroughMeshGateways there",
            "alert_internal_error": "its gateway reaches no server; open their peering port to it",
            "verif": "its certificate is another cluster's, or the clocks differ",
            "ssl": "the TLS handshake failed",
            "resol": "unknown host",
        }
        silence = "our gateway does not answer; open its port to the servers" if path.via else "no answer"
        return next((cause for word, cause in causes.items() if word in details), silence)
    return ""


def from_grpc_error(error: grpc.aio.AioRpcError) -> WeftError:
    details = sanitise_text(error.details() or error.code().name)
    match error.code():
        case Code.UNAUTHENTICATED:
            return UnknownToPeer(f"the peer refuses: {details}")
        case Code.INVALID_ARGUMENT:
            return PeeringRefused(f"the peer refuses: {details}")
    return LinkBroken(f"the connection to the peer failed: {details}")


class FrameStream:
    """Reads and writes frames at either end of a peering stream. Raises LinkBroken and PeeringRefused."""

    def __init__(self, stream: Any, address: str) -> None:
        self.address = address
        self._stream = stream
        self._writing = asyncio.Lock()
        self._is_closed = False

    async def read_any(self) -> pb.Frame:
        try:
            frame = await self._stream.read()
        except grpc.aio.AioRpcError as error:
            raise from_grpc_error(error) from None
        except _ENDED:
            frame = None
        if not isinstance(frame, pb.Frame):
            self._is_closed = True
            raise LinkBroken("the peer ended the stream")
        return frame

    async def read(self) -> pb.Frame:
        """Returns the next frame. For a Close frame, raises the matching error instead."""
        frame = await self.read_any()
        if frame.HasField("close"):
            self._is_closed = True
            kind = _CLOSED_BY.get(frame.close.code, LinkBroken)
            raise kind(f"the peer says: {sanitise_text(frame.close.reason)}")
        return frame

    async def expect(self, kind: str, after: pb.Frame | None = None) -> pb.Frame:
        try:
            async with asyncio.timeout(limits.REPLY_TIMEOUT_S):
                if after:
                    await self.write(after)
                frame = await self.read()
        except TimeoutError:
            raise LinkBroken(
                f"{self.address} was silent for {limits.REPLY_TIMEOUT_S:g} s; check the link"
            ) from None
        if frame.WhichOneof("body") != kind:
            raise PeeringRefused(f"the stream must begin with {kind}")
        return frame

    async def write(self, frame: pb.Frame) -> None:
        try:
            async with self._writing:
                await self._stream.write(frame)
        except (grpc.aio.AioRpcError, *_ENDED):
            self._is_closed = True  # not raised here: the next read reports the cause

    async def close(self, error: WeftError) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        code: Any = next((code for code, kind in _CLOSED_BY.items() if isinstance(error, kind)), None)
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await self.write(pb.Frame(close=pb.Close(code=code, reason=sanitise_text(error))))
