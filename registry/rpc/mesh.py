"""weft.mesh.v1: certificates and configuration for sidecars."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import grpc
import structlog

from weft.kernel.aio import Tasks, first_of
from weft.kernel.credential import METADATA_KEY
from weft.kernel.logs import without_secrets
from weft.kernel.scraping import METRICS
from weft.mesh_client import DATA_PLANE_KEY
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.mesh.v1 import mesh_pb2_grpc

from ..catalog.state import State, WatchKey
from ..catalog.tables.credentials import CredentialRecord, watch_credential
from ..catalog.tables.services import MESH_GATEWAY, get_instance, watch_instance
from ..cluster.forward import LeaderClient
from ..errors import NotReady
from ..identity.admission import Admission
from ..identity.credentials import REFUSED, authenticate, still_valid
from ..identity.errors import Unauthenticated
from ..identity.issuer import Issuer, identity_of
from ..mesh.compile import ALL_FEATURES, Features
from ..observe.aggregator import Aggregator
from ..observe.proxies import Proxies, ProxyStatus
from ..observe.taps import TapHub
from ..replica.port import Log
from .drains import Drains
from .observe import ObserveStream, service_of
from .respond import abort
from .session import ProtocolViolation, Session, TooManyStreams

log = structlog.get_logger(__name__)

HELLO_TIMEOUT_S = 10.0  # how long a sidecar may take to send Hello after it opens the stream
STREAMS_PER_INSTANCE_MAX = 4  # one in use, one left by a dead connection, and headroom
VERSION_CHARS_MAX = 64  # the version text in a sidecar's Hello is cut to this length
RECHECK_S = 600.0  # how often an idle stream checks the catalog anyway, in case a wake-up is lost
Context = grpc.aio.ServicerContext[Any, Any]


@dataclass(frozen=True, slots=True)
class Compiler:
    """The two functions that compile a proxy's resources and list the watch keys that those depend on."""

    resources: Callable[[State, str, Features], dict[str, pb.Resource]]
    depends: Callable[[State, str], frozenset[WatchKey]]


class Mesh(mesh_pb2_grpc.MeshServicer):
    """The gRPC service for sidecars. Each call carries an instance's credential, and acts only for it."""

    def __init__(
        self,
        replica: Log,
        admission: Admission,
        issuer: Issuer,
        compiler: Compiler,
        aggregator: Aggregator,
        drains: Drains,
        tap_hub: TapHub,
        proxies: Proxies,
        to_leader: LeaderClient | None = None,
    ) -> None:
        self._aggregator = aggregator
        self._log = replica
        self._admission = admission
        self._to_leader = to_leader
        self._issuer = issuer
        self._compiler = compiler
        self._drains = drains
        self._tap_hub = tap_hub
        self._proxies = proxies
        self._streams: Counter[tuple[str, str]] = Counter()
        self._tasks = Tasks()
        self.compilations = 0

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
                return await self._to_leader.sign(request, _proof(context))
            leaf = await self._issuer.sign(record, request.csr_der)
        except grpc.aio.AioRpcError as refusal:
            await context.abort(refusal.code(), refusal.details() or "")
        except Exception as error:
            await abort(context, error)
        return pb.SignCertificateResponse(
            chain_der=leaf.chain_der,
            spiffe_id=leaf.identity.uri,
            not_before_unix_s=int(leaf.issued.not_before.timestamp()),
            not_after_unix_s=int(leaf.issued.not_after.timestamp()),
        )

    async def Subscribe(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]
        try:
            record = await self._authenticate(context)
            hello = await _hello(context)
            key, service = record.instance_key, service_of(self._log.view(), record.instance_key)
            with (
                self._counted("subscriptions", record),
                self._proxies.subscribed(key, service, hello.sidecar_version[:VERSION_CHARS_MAX]) as status,
            ):
                status.features = (ALL_FEATURES | {METRICS}).intersection(hello.features)
                if hello.HasField("data_plane"):
                    status.reported(hello.data_plane)
                await _open(context, *([(DATA_PLANE_KEY, "1")] if hello.HasField("data_plane") else ()))
                stream = _Stream(self, record, Session(hello.versions), context, status)
                await first_of(stream.run(), self._admission.until_cut_off())
        except Exception as error:
            await abort(context, error)

    async def Observe(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]
        try:
            record = await self._authenticate(context)
            with self._counted("observations", record):
                await _open(context)
                measured = self._aggregator.rules, self._aggregator.take_message
                await ObserveStream(self._log, self._tasks, record, context, *measured, self._tap_hub).run()
        except Exception as error:
            await abort(context, error)

    async def _authenticate(self, context: Context) -> CredentialRecord:
        """Returns the record of the caller's credential. Raises Unauthenticated, NotReady.
        Catches up with the leader first, because the credential may be new or just revoked."""
        if not await self._admission.catch_up():
            raise NotReady("this server has lost the leader; ask another one")
        state, credential = self._log.view(), next((value for _, value in _proof(context)), None)
        if credential and self._to_leader and _has_minted_nothing(state):
            # Raise NotReady: Unauthenticated would make the sidecar stop its traffic and erase its cache.
            raise NotReady("this cluster has issued no credential yet; it may be waiting for its restore")
        return authenticate(state, credential)

    @contextmanager
    def _counted(self, kind: str, record: CredentialRecord) -> Iterator[None]:
        """Counts the instance's open streams of this kind. Raises TooManyStreams."""
        key = kind, record.instance_key
        if self._streams[key] >= STREAMS_PER_INSTANCE_MAX:
            raise TooManyStreams(f"more than {STREAMS_PER_INSTANCE_MAX} {kind} of one instance")
        self._streams[key] += 1
        try:
            yield
        finally:
            self._streams[key] -= 1
            if not self._streams[key]:
                del self._streams[key]

    def compiled(self, state: State, key: str, features: Features) -> dict[str, pb.Resource]:
        self.compilations += 1
        return self._compiler.resources(state, key, features)

    def depends(self, state: State, key: str) -> frozenset[WatchKey]:
        return self._compiler.depends(state, key)

    def opened(self, key: str, open_: pb.Open) -> None:
        """Takes a draining sidecar's report of its open requests."""
        self._drains.report(key, open_)

    @property
    def replica(self) -> Log:
        return self._log


async def _open(context: Context, *metadata: tuple[str, str]) -> None:
    """Sends the response headers now. Otherwise grpc.aio sends them with the first write, and loses the
    call's status if that write is cancelled."""
    await context.send_initial_metadata(metadata)


def _has_minted_nothing(state: State) -> bool:
    """Whether the catalog's change history proves that this cluster has never issued a credential. That
    history is complete only while `state.floor` is 1. A restore or a purge of deletions raises the floor."""
    return state.floor == 1 and next(state.moved.prefix((watch_credential.word,)), None) is None


def _proof(context: Context) -> list[tuple[str, str]]:
    metadata = context.invocation_metadata() or ()
    return [(key, value) for key, value in metadata if key == METADATA_KEY and isinstance(value, str)]


class _Stream:
    """One open subscription. One task sends deltas, and another reads the sidecar's replies."""

    def __init__(
        self, mesh: Mesh, record: CredentialRecord, session: Session, context: Context, status: ProxyStatus
    ) -> None:
        self._status = status
        self._mesh = mesh
        self._record = record
        self._key = record.instance_key
        self._session = session
        self._context = context
        self._identity_keys = frozenset((watch_credential(self._key), watch_instance(self._key)))
        self._keys: frozenset[WatchKey] = frozenset()
        self._resources: dict[str, pb.Resource] = {}
        self._compiled_at = -1
        self._ack_came = asyncio.Event()
        self._writing = asyncio.Lock()

    async def run(self) -> None:
        """Runs until the sidecar disconnects. Raises Unauthenticated if the credential is withdrawn."""
        await first_of(self._send_changes(), self._read_answers())

    async def _send_changes(self) -> None:
        replica = self._mesh.replica
        while True:
            state = replica.view()
            if not still_valid(state, self._record):
                raise Unauthenticated(REFUSED)
            if self._session.waiting:
                await self._wait_for_ack(state.index)
            else:
                await self._send(state)
                await replica.wait(self._identity_keys | self._keys, state.index, RECHECK_S)

    async def _wait_for_ack(self, index: int) -> None:
        """Waits for the sidecar's Ack, or for a change of its credential, which may have to end the
        stream."""
        self._ack_came.clear()
        await first_of(self._ack_came.wait(), self._mesh.replica.wait(self._identity_keys, index, RECHECK_S))

    async def _send(self, state: State) -> None:
        self._compile(state)
        delta = self._session.next(self._resources, state.index)
        if delta is not None:
            self._status.sent(state.index)
            async with self._writing:
                await self._context.write(delta)
        elif self._status.refused and self._session.holds(self._resources):
            self._status.refused = self._session.problems  # the refused change was reverted

    def _compile(self, state: State) -> None:
        if self._compiled_at >= 0 and not state.has_moved(self._keys, self._compiled_at):
            return
        self._keys = self._mesh.depends(state, self._key)
        self._resources = self._mesh.compiled(state, self._key, self._status.features)
        self._compiled_at = state.index

    async def _read_answers(self) -> None:
        while (request := await _receive(self._context)) is not None:
            if request.WhichOneof("kind") == "open":
                self._mesh.opened(self._key, request.open)
            elif request.WhichOneof("kind") == "data_plane":
                self._status.reported(request.data_plane)
            else:
                self._acked(request)
                state = self._mesh.replica.view()
                if self._session.is_behind and still_valid(state, self._record):
                    await self._send(state)  # after a refusal, resend roots and intentions at once

    def _acked(self, request: pb.SubscribeRequest) -> None:
        if request.WhichOneof("kind") != "ack":
            raise ProtocolViolation("after Hello, a sidecar sends Ack and Open only")
        reason = without_secrets(self._session.acked(request.ack))
        if reason and reason != self._status.refused:
            log.warning("configuration refused", instance=self._key, reason=reason)
        self._status.answered(reason, is_taken=not self._session.is_behind)
        self._ack_came.set()


async def _receive(context: Context) -> pb.SubscribeRequest | None:
    message = await context.read()
    return message if isinstance(message, pb.SubscribeRequest) else None


async def _hello(context: Context) -> pb.Hello:
    """Raises ProtocolViolation."""
    try:
        async with asyncio.timeout(HELLO_TIMEOUT_S):
            first = await _receive(context)
    except TimeoutError:
        raise ProtocolViolation(f"no Hello within {HELLO_TIMEOUT_S:g} s") from None
    if first is None or first.WhichOneof("kind") != "hello":
        raise ProtocolViolation("the first message of a subscription is Hello")
    return first.hello
