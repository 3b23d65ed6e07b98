"""weft.mesh.v1: certificates and configuration for sidecars."""

import asyncio
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any, NoReturn
from weakref import WeakValueDictionary

import grpc
import structlog

from weft.identity.credential import METADATA_KEY, SUSPENDED
from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.codes import Code
from weft.kernel.pacing import READS, LoopLag, Pacer
from weft.mesh_client import PROCESS_ID_BYTES
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.mesh.v1 import mesh_pb2_grpc
from weft.protocol.features import (
    ADDRESSES,
    APP_METRICS,
    HEARTBEATS,
    ON_DEMAND,
    ONE_HEARTBEAT,
    ROWS,
    SERVERS,
    SIDECAR_FEATURES,
)
from weft.protocol.lineage import METADATA_KEY as LINEAGE_KEY
from weft.protocol.releases import is_too_old, too_old
from weft.protocol.server_roots import DIGEST_BYTES

from ..catalog.state import State
from ..catalog.tables.credentials import CredentialRecord, watch_credential
from ..catalog.tables.last_restore import lineage_of
from ..catalog.tables.services import MESH_GATEWAY, get_instance
from ..cluster.forward import LeaderClient
from ..errors import CredentialRefused, NotReady
from ..identity.admission import Admission
from ..identity.credentials import authenticate, may_work_again
from ..identity.errors import Unauthenticated
from ..identity.issuer import Issuer, identity_of
from ..observe.aggregator import Aggregator
from ..observe.proxies import Proxies, ProxyStatus
from ..observe.taps import TapHub
from ..push.announcements import Announcements
from ..push.heartbeats import Heartbeats
from ..push.pusher import Pusher, Stream
from ..push.session import ProtocolViolation, ProxyTooOld, TooManyStreams
from ..replica.port import Log
from .drains import Drains
from .observe import ObserveStream, ReportPacers, instance_service_name
from .respond import abort, pass_on

log = structlog.get_logger(__name__)

HELLO_TIMEOUT_S = 10.0  # how long a sidecar may take to send Hello after it opens the stream
STREAMS_PER_INSTANCE_MAX = 4  # one in use, one left by a dead connection, and headroom
VERSION_CHARS_MAX = 64  # the version text in a sidecar's Hello is cut to this length
_FEATURES = SIDECAR_FEATURES | {ON_DEMAND, ROWS, ADDRESSES, APP_METRICS}
Context = grpc.aio.ServicerContext[Any, Any]


class Mesh(mesh_pb2_grpc.MeshServicer):
    """The gRPC service for sidecars. Each call carries an instance's credential, and acts only for it."""

    def __init__(
        self,
        replica: Log,
        admission: Admission,
        issuer: Issuer,
        pusher: Pusher,
        proxies_max: int,
        aggregator: Aggregator,
        drains: Drains,
        tap_hub: TapHub,
        proxies: Proxies,
        lag: LoopLag,
        to_leader: LeaderClient | None,
        announcements: Announcements,
    ) -> None:
        self.announcements = announcements
        self._aggregator = aggregator
        self._log = replica
        self._lag = lag
        self._admission = admission
        self._to_leader = to_leader
        self._issuer = issuer
        self.pusher = pusher
        self._proxies_max = proxies_max
        self._reports = ReportPacers()
        self._openings = Pacer(READS)
        self._drains = drains
        self._tap_hub = tap_hub
        self._proxies = proxies
        self._streams = {"subscriptions": Counter[str](), "observations": Counter[str]()}
        self._heartbeats = WeakValueDictionary[str, Heartbeats]()  # by the address of a connection
        self._series = Counter[str]()
        self._tasks = Tasks()

    async def close(self) -> None:
        await self._drains.close()
        await self._tasks.close()

    async def SignCertificate(
        self, request: pb.SignCertificateRequest, context: Context
    ) -> pb.SignCertificateResponse:
        try:
            record = await self._authenticate(context)
            state = self._log.view()
            if (row := get_instance(state, record.instance_key)) and row.kind == MESH_GATEWAY:
                return pb.SignCertificateResponse(spiffe_id=identity_of(state, row).uri, not_needed=True)
            if self._to_leader and self._to_leader.is_elsewhere:
                return await self._to_leader.sign(request, _credential_metadata(context))
            leaf = await self._issuer.sign(record, request.csr_der)
        except grpc.aio.AioRpcError as refusal:
            await pass_on(context, refusal)
        except Exception as error:
            await self._abort(context, error)
        return pb.SignCertificateResponse(
            chain_der=leaf.chain_der,
            spiffe_id=leaf.identity.uri,
            not_before_unix_s=int(leaf.issued.not_before.timestamp()),
            not_after_unix_s=int(leaf.issued.not_after.timestamp()),
        )

    async def Subscribe(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]
        try:
            record = await self._authenticate(context)
            hello = await _read_hello(context)
            key = record.instance_key
            service = instance_service_name(self._log.view(), record.instance_key)
            version = hello.sidecar_version[:VERSION_CHARS_MAX]
            with (
                self._stream_slot("subscriptions", record, is_serving=bool(hello.versions)),
                self._proxies.track_subscription(key, service, version) as status,
            ):
                status.features = _FEATURES.intersection(hello.features)
                status.process_id = hello.process_id[:PROCESS_ID_BYTES]
                status.other_processes = hello.other_processes
                status.roots_digest = hello.server_roots_digest[:DIGEST_BYTES]
                if hello.HasField("data_plane"):
                    status.set_data_plane(hello.data_plane)
                _refuse_if_too_old(status)
                await _send_headers(context, (LINEAGE_KEY, lineage_of(self._log.view()).to_text()))
                if hello.versions:
                    self._aggregator.comeback.on_return()
                stream = Stream(record, hello, status)
                features = [name for name in (HEARTBEATS, ONE_HEARTBEAT, SERVERS) if name in hello.features]
                del hello  # it lists all of the proxy's resources, and would stay as long as the stream
                await self._serve(stream, features, context)
        except Exception as error:
            await self._abort(context, error)

    async def _serve(self, stream: Stream, features: Container[str], context: Context) -> None:
        heartbeats = Heartbeats(self.pusher.streams, self._lag, self._aggregator.comeback)
        if ONE_HEARTBEAT in features:
            heartbeats = self._heartbeats.setdefault(context.peer(), heartbeats)
        announcing = self.announcements.to(stream, wants_addresses=SERVERS in features)
        beating = heartbeats.to(stream) if HEARTBEATS in features else nullcontext()
        with self.pusher.subscribe(stream), announcing, beating:
            await run_until_first(self._write(stream, context), self._read(stream, heartbeats, context))

    async def _write(self, stream: Stream, context: Context) -> None:
        while not isinstance(message := await stream.outbox.get(), Exception):
            await context.write(message)
            del message  # it would keep old resources alive until the next one
        await self._openings.wait_turn()
        try:
            raise message
        finally:
            del message  # it would form a cycle with this frame

    async def _read(self, stream: Stream, heartbeats: Heartbeats, context: Context) -> None:
        while (request := await _receive(context)) is not None:
            match request.WhichOneof("kind"):
                case "ack":
                    self.pusher.on_ack(stream, request.ack)
                case "called":
                    self.pusher.on_upstreams_called(stream, request.called)
                case "open":
                    self._drains.report(stream.proxy.key, request.open)
                case "data_plane":
                    stream.status.set_data_plane(request.data_plane)
                case "heartbeat":
                    heartbeats.on_answer(stream, request.heartbeat)
                case _:
                    raise ProtocolViolation(
                        "unexpected message after Hello; expected Ack, Open, Called, DataPlane or Heartbeat"
                    )

    async def end_streams_when_cut_off(self) -> None:
        while True:
            await self._admission.wait_until_cut_off()
            self.pusher.end_all(self._admission.why_cut_off)

    async def Observe(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]
        try:
            record = await self._authenticate(context)
            with self._stream_slot("observations", record):
                await _send_headers(context)
                await ObserveStream(
                    self._log, self._tasks, record, context, self._aggregator, self._tap_hub, self._series
                ).run(self._reports)
        except Exception as error:
            await self._abort(context, error)

    async def _abort(self, context: Context, error: Exception) -> NoReturn:
        """Aborts the call with `error`, or with CREDENTIAL_SUSPENDED if a refused credential is suspended.

        So the sidecar learns that its credential may work again, whichever step has refused it.
        """
        if isinstance(error, Unauthenticated | CredentialRefused):
            credential = next((value for _, value in _credential_metadata(context)), None)
            if may_work_again(self._log.view(), credential):
                error = Unauthenticated(SUSPENDED).with_code(Code.CREDENTIAL_SUSPENDED)
        await abort(context, error)

    async def _authenticate(self, context: Context) -> CredentialRecord:
        """Returns the record of the caller's credential. Raises Unauthenticated, NotReady.
        Catches up with the leader first, because the credential may be new or just revoked."""
        if not await self._admission.catch_up():
            raise NotReady(f"{self._admission.why_cut_off}; try another server")
        await self._openings.wait_turn()
        state = self._log.view()
        credential = next((value for _, value in _credential_metadata(context)), None)
        if credential and self._to_leader and _has_issued_no_credential(state):
            # Raise NotReady: Unauthenticated would make the sidecar stop its traffic and erase its cache.
            raise NotReady("this cluster has issued no credentials yet; a restore may be pending")
        return authenticate(state, credential)

    @contextmanager
    def _stream_slot(
        self, kind: str, record: CredentialRecord, *, is_serving: bool = False
    ) -> Iterator[None]:
        """Counts one open stream of this kind for the instance, for the duration of the `with` block.

        Raises TooManyStreams if the instance has too many streams, or this server has too many proxies.
        """
        streams = self._streams[kind]
        key = record.instance_key
        if streams[key] >= STREAMS_PER_INSTANCE_MAX:
            raise TooManyStreams(f"more than {STREAMS_PER_INSTANCE_MAX} concurrent {kind} from one instance")
        subscribed = self._streams["subscriptions"]
        # A proxy that already serves would go on with old intentions if it were refused.
        if key not in subscribed and len(subscribed) >= self._proxies_max * (2 if is_serving else 1):
            raise TooManyStreams(
                f"this server is full, with {len(subscribed)} proxies; add servers, or raise --max-proxies"
            )
        streams[key] += 1
        try:
            yield
        finally:
            streams[key] -= 1
            if not streams[key]:
                del streams[key]


def _refuse_if_too_old(status: ProxyStatus) -> None:
    """Raises ProxyTooOld. For an xDS client, the version is that of the agent, which reads its rules."""
    if is_too_old(status.sidecar_version):
        who = "the agent of proxy" if status.data_plane else "proxy"
        status.refused = too_old(f"{who} {status.instance_key}", status.sidecar_version)
        status.has_left = True
        raise ProxyTooOld(status.refused)


async def _send_headers(context: Context, *metadata: tuple[str, str]) -> None:
    """Sends the response headers now. Otherwise grpc.aio sends them with the first write, and loses the
    call's status if that write is cancelled."""
    await context.send_initial_metadata(metadata)


def _has_issued_no_credential(state: State) -> bool:
    """Whether the catalog's change history proves that this cluster has never issued a credential. That
    history is complete only while `state.floor` is 1. A restore or a purge of deletions raises the floor."""
    return state.floor == 1 and next(state.moved.prefix((watch_credential.word,)), None) is None


def _credential_metadata(context: Context) -> list[tuple[str, str]]:
    metadata = context.invocation_metadata() or ()
    return [(key, value) for key, value in metadata if key == METADATA_KEY and isinstance(value, str)]


async def _receive(context: Context) -> pb.SubscribeRequest | None:
    message = await context.read()
    return message if isinstance(message, pb.SubscribeRequest) else None


async def _read_hello(context: Context) -> pb.Hello:
    """Reads a subscription's first message, which must be a Hello and in time. Raises ProtocolViolation."""
    try:
        async with asyncio.timeout(HELLO_TIMEOUT_S):
            first = await _receive(context)
    except TimeoutError:
        raise ProtocolViolation(f"no Hello message received within {HELLO_TIMEOUT_S:g} s") from None
    if first is None or first.WhichOneof("kind") != "hello":
        raise ProtocolViolation("the first message of a subscription must be Hello")
    return first.hello
