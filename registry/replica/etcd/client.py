"""A gRPC client for etcd, with failover, deadlines, authentication and the translation of errors."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
import structlog

from weft.kernel import trust
from weft.kernel.blocking import on_disk_or
from weft.kernel.errors import ConfigError, WeftError
from weft.kernel.outgoing.channels import open_channel
from weft.kernel.troubles import TROUBLES, Fault, Part, Trouble
from weft.pb.vendor.etcd.v3 import rpc_pb2 as pb
from weft.pb.vendor.etcd.v3 import rpc_pb2_grpc as rpc

from ...errors import DiskFull, TryAnotherServer
from . import limits
from .address import EtcdAddress, Tls
from .errors import (
    AuthDisabled,
    EtcdDenied,
    EtcdRolledBack,
    EtcdUnreachable,
    HistoryCompacted,
    LeaseExpired,
    RightsMissing,
    SignInNeeded,
)
from .order import History
from .statuses import error_of

log = structlog.get_logger(__name__)

Metadata = tuple[tuple[str, str], ...]

_OPTIONS = (
    ("grpc.max_receive_message_length", limits.RESPONSE_BYTES_MAX),
    ("grpc.keepalive_time_ms", limits.KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", int(limits.CALL_TIMEOUT_S * 1000)),
    # Newer gRPC versions use this name for the keepalive timeout. Its default is 60 s.
    ("grpc.http2.ping_timeout_ms", int(limits.CALL_TIMEOUT_S * 1000)),
    ("grpc.http2.max_pings_without_data", 0),  # no limit: a watch may be quiet for hours
    ("grpc.initial_reconnect_backoff_ms", int(limits.RETRY_MIN_S * 1000)),
    # gRPC also uses the minimum back-off as the timeout of a connection attempt.
    ("grpc.min_reconnect_backoff_ms", int(limits.CALL_TIMEOUT_S * 500)),
    ("grpc.max_reconnect_backoff_ms", int(limits.RETRY_MAX_S * 1000)),
)


class _Endpoint:
    """One endpoint and its stubs. The stubs are `Any`, because the generated types are synchronous."""

    def __init__(self, name: str, tls: Tls | None) -> None:
        channel = _open_channel(name, tls)
        self.name = name
        self.calls = 0  # how many are under way
        self.channel = channel
        self.kv: Any = rpc.KVStub(channel)
        self.lease: Any = rpc.LeaseStub(channel)
        self.watch: Any = rpc.WatchStub(channel)
        self.auth: Any = rpc.AuthStub(channel)
        self.maintenance: Any = rpc.MaintenanceStub(channel)


type Request[T] = Callable[[_Endpoint, Metadata], Awaitable[T]]


class Etcd:
    """An etcd client. It uses one endpoint, and moves to the next if that one stops answering.

    Any call may raise an error of `statuses.py`. After EtcdUnreachable the outcome is unknown, and after
    DiskFull a transaction may still have committed.

    etcd looks at a certificate only when a connection opens, and at a password only at a sign-in. So the
    client rereads its files when an endpoint fails, and before it signs in.
    """

    def __init__(self, address: EtcdAddress, failed: Callable[[EtcdRolledBack], None]) -> None:
        self._address = address
        self._failed = failed
        self._endpoints = [_Endpoint(name, address.tls) for name in address.endpoints]
        self._current = 0  # the endpoint of calls
        self._watched = 0  # the endpoint of the last watch
        self._token: str | None = None  # None before a sign-in, and empty while authentication is off
        self._files_error = ""  # why the files could not be reread
        self._closed = False
        self._loop = asyncio.get_running_loop()
        self.history = History()
        self.is_full = False
        self.last_contact_at = self._loop.time()  # the time of the last answer
        self.last_error: WeftError | None = None  # of the last failed call, until one succeeds

    # Keys and values

    async def range(
        self, key: bytes, range_end: bytes = b"", *, limit: int = 0, revision: int = 0
    ) -> pb.RangeResponse:
        """Reads linearizably, or at `revision` if that is set."""
        request = pb.RangeRequest(key=key, range_end=range_end, limit=limit, revision=revision)
        response: pb.RangeResponse = await self._call_checking_revision(
            lambda stubs, meta: stubs.kv.Range(request, **_options(meta))
        )
        return response

    async def txn(
        self,
        compares: Sequence[pb.Compare],
        success: Sequence[pb.RequestOp],
        failure: Sequence[pb.RequestOp] = (),
    ) -> pb.TxnResponse:
        """Runs a transaction. Never retries, because etcd may have committed it without answering."""
        request = pb.TxnRequest(compare=compares, success=success, failure=failure)
        response: pb.TxnResponse = await self._call_checking_revision(
            lambda stubs, meta: stubs.kv.Txn(request, **_options(meta)), attempts=1
        )
        return response

    async def read(self, *ranges: pb.RequestOp) -> pb.TxnResponse:
        """Reads several ranges at one revision."""
        request = pb.TxnRequest(success=ranges)
        response: pb.TxnResponse = await self._call_checking_revision(
            lambda stubs, meta: stubs.kv.Txn(request, **_options(meta))
        )
        return response

    async def compact(self, revision: int) -> None:
        """Drops the history before a revision, unless it is already gone.

        Newer versions of etcd (3.5.28, 3.6.9) require the role root for this.
        """
        request = pb.CompactionRequest(revision=revision)
        try:
            await self._call(lambda stubs, meta: stubs.kv.Compact(request, **_options(meta)))
        except HistoryCompacted:
            return
        except RightsMissing as error:
            raise EtcdDenied(f"etcd does not let {self._user_label} compact its history") from error

    # Leases

    async def grant_lease(self, ttl_s: int) -> int:
        request = pb.LeaseGrantRequest(TTL=ttl_s)
        response: pb.LeaseGrantResponse = await self._call(
            lambda stubs, meta: stubs.lease.LeaseGrant(request, **_options(meta))
        )
        return response.ID

    async def renew_lease(self, lease: int) -> bool:
        """Renews the lease. Returns False if it no longer exists."""

        async def ask(stubs: _Endpoint, meta: Metadata) -> pb.LeaseKeepAliveResponse:
            request = pb.LeaseKeepAliveRequest(ID=lease)
            call = stubs.lease.LeaseKeepAlive(iter([request]), **_options(meta))
            async for answer in call:
                call.cancel()
                return answer  # type: ignore[no-any-return]
            raise EtcdUnreachable("etcd closed the lease keep-alive stream without a response")

        return (await self._call(ask)).TTL > 0

    async def revoke_lease(self, lease: int) -> None:
        request = pb.LeaseRevokeRequest(ID=lease)
        with suppress(LeaseExpired):
            await self._call(
                lambda stubs, meta: stubs.lease.LeaseRevoke(request, **_options(meta)), attempts=1
            )

    async def version(self) -> tuple[int, ...]:
        """Returns the major and minor version of the first endpoint that answers."""
        response: pb.StatusResponse = await self._call(
            lambda stubs, meta: stubs.maintenance.Status(pb.StatusRequest(), **_options(meta))
        )
        return tuple(int(part) for part in response.version.split(".")[:2] if part.isdigit())

    # Watching

    async def watch(
        self, ranges: Sequence[tuple[bytes, bytes]], from_revision: int
    ) -> AsyncGenerator[Sequence[pb.Event]]:
        """Yields the changes in the ranges (key, end) from a revision on, in order.

        The endpoint ends the stream if it loses contact with its leader.
        """
        self._watched = self._current
        requests = [
            pb.WatchRequest(
                create_request=pb.WatchCreateRequest(
                    key=key, range_end=end, start_revision=from_revision, fragment=True
                )
            )
            for key, end in ranges
        ]
        async with self._use_endpoint(self._watched) as (endpoint, metadata):
            call = endpoint.watch.Watch(metadata=(*metadata, ("hasleader", "true")))
            try:
                # Writing fails if the call has already ended. The read below then raises the real error.
                with suppress(asyncio.InvalidStateError):
                    for request in requests:
                        await call.write(request)
                async for answer in _watch_responses(call):
                    yield self._extract_events(answer, endpoint)
                raise EtcdUnreachable("etcd closed the watch stream")
            finally:
                call.cancel()

    def leave_watched_endpoint(self) -> None:
        self._leave(self._watched)

    def _leave(self, endpoint: int) -> None:
        if self._current == endpoint:
            self._current = (endpoint + 1) % len(self._endpoints)

    def _extract_events(self, answer: pb.WatchResponse, endpoint: _Endpoint) -> Sequence[pb.Event]:
        self.last_contact_at = self._loop.time()
        if answer.canceled and answer.compact_revision:
            raise HistoryCompacted(f"etcd's history before {answer.compact_revision} is compacted")
        if answer.canceled:
            raise self._error_of("", answer.cancel_reason or "it cancelled a watch", endpoint)
        return answer.events

    # Calls

    async def _call_checking_revision(self, ask: Request[Any], attempts: int = 0) -> Any:
        """Calls etcd. If etcd's revision has moved backwards, calls `failed` and raises EtcdRolledBack."""
        asked_at = self.history.revision
        try:
            answer = await self._call(ask, attempts)
            self.history.check(answer.header.cluster_id, answer.header.revision, asked_at)
        except EtcdRolledBack as error:
            self._failed(error)
            raise
        return answer

    async def _call[T](self, ask: Request[T], attempts: int = 0) -> T:
        """Tries `attempts` endpoints, or all if that is 0. Signs in again where etcd asks for it."""
        attempts_left = attempts or len(self._endpoints)
        sign_ins_left = limits.SIGN_INS_MAX
        while True:
            try:
                return await self._call_endpoint(ask)
            except SignInNeeded:
                sign_ins_left -= 1
                if not sign_ins_left:
                    raise
            except EtcdUnreachable:
                attempts_left -= 1
                if not attempts_left:
                    raise

    async def _call_endpoint[T](self, ask: Request[T]) -> T:
        async with self._use_endpoint(self._current) as (endpoint, metadata):
            answer = await ask(endpoint, metadata)
        self.last_contact_at = self._loop.time()
        self.last_error = None
        return answer

    @asynccontextmanager
    async def _use_endpoint(self, position: int) -> AsyncIterator[tuple[_Endpoint, Metadata]]:
        """Lends an endpoint and the token for one call. If that fails, prepares for the next one."""
        if self._closed:
            raise TryAnotherServer(_SHUTTING_DOWN)
        endpoint = self._endpoints[position]
        endpoint.calls += 1
        token = self._token
        try:
            with self._translate_errors(endpoint):
                if token is None:
                    token = self._token = await self._sign_in(endpoint)
                yield endpoint, (("token", token),) if token else ()
        except SignInNeeded:
            self._token = None
            raise
        except RightsMissing as error:
            if token or not self._address.user:
                raise
            # Authentication was switched on. etcd saw no user, or took the name in the certificate for one.
            self._token = None
            raise SignInNeeded(str(error)) from None
        except EtcdUnreachable:
            self._leave(position)
            await self._reread_files()
            raise
        finally:
            endpoint.calls -= 1
            await self._close_if_replaced(endpoint)

    async def _sign_in(self, endpoint: _Endpoint) -> str:
        """Returns a token, which is empty without a user, and while etcd's authentication is off."""
        if not self._address.user:
            return ""
        await self._reread_files()
        request = pb.AuthenticateRequest(name=self._address.user, password=self._address.password)
        with suppress(AuthDisabled), self._translate_errors(endpoint):
            response: pb.AuthenticateResponse = await endpoint.auth.Authenticate(request, **_options(()))
            return response.token
        return ""

    async def _reread_files(self) -> None:
        """Takes over a changed password, and opens new channels for changed certificates."""
        if not self._address.files:
            return
        directory = Path(next(iter(self._address.files.values()))).parent
        try:
            address = await on_disk_or(None, directory, self._address.reread)
        except ConfigError as error:
            if self._files_error != str(error):
                log.error("failed to reread the files for etcd; keeping their old content", error=str(error))
            self._files_error = str(error)
            return
        self._files_error = ""
        if address is None or self._closed:
            return
        is_renewed = address.tls != self._address.tls
        self._address = address
        if is_renewed:
            log.info("certificates for etcd reloaded")
            replaced = self._endpoints
            self._endpoints = [_Endpoint(name, address.tls) for name in address.endpoints]
            for endpoint in replaced:
                await self._close_if_replaced(endpoint)

    async def _close_if_replaced(self, endpoint: _Endpoint) -> None:
        """A replaced channel stays open for its last call, whose task gRPC would otherwise cancel."""
        if endpoint not in self._endpoints and not endpoint.calls:
            await endpoint.channel.close(None)

    @contextmanager
    def _translate_errors(self, endpoint: _Endpoint) -> Iterator[None]:
        try:
            yield
        except grpc.aio.UsageError:  # the channel was closed meanwhile
            raise TryAnotherServer(_SHUTTING_DOWN) from None
        except grpc.aio.AioRpcError as error:
            self.last_error = self._error_of(error.code().name, error.details() or "", endpoint)
            if isinstance(self.last_error, DiskFull):
                self.set_full(is_full=True)
            raise self.last_error from None

    def set_full(self, *, is_full: bool) -> None:
        """Reports that etcd has used up its quota, or that it has stored a write again."""
        self.is_full = is_full
        TROUBLES.set_for(self, [Trouble(Part.ETCD, Fault.FULL, str(self._address))] if is_full else ())

    def _error_of(self, code: str, text: str, endpoint: _Endpoint) -> WeftError:
        return error_of(
            code, text, endpoint=endpoint.name, user=self._user_label, prefix=self._address.prefix
        )

    @property
    def _user_label(self) -> str:
        return f"user {self._address.user!r}" if self._address.user else "this server"

    async def close(self) -> None:
        self._closed = True
        self.set_full(is_full=False)
        for endpoint in self._endpoints:
            await endpoint.channel.close(None)


_EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]  # the types do not know it
_SHUTTING_DOWN = "this server is shutting down; try another server or retry later"


def _options(metadata: Metadata) -> Any:
    return {"timeout": limits.CALL_TIMEOUT_S, "metadata": metadata}


async def _watch_responses(call: Any) -> AsyncIterator[pb.WatchResponse]:
    while (answer := await call.read()) is not _EOF:
        yield answer
    if await call.code() is not grpc.StatusCode.OK:
        raise EtcdUnreachable(f"etcd closed the watch stream ({await call.details()})")


def _open_channel(endpoint: str, tls: Tls | None) -> grpc.aio.Channel:
    if tls is None:
        return open_channel(endpoint, None, options=_OPTIONS)
    credentials = grpc.ssl_channel_credentials(
        tls.roots or trust.grpc_roots(), tls.key or None, tls.certificate or None
    )
    return open_channel(endpoint, credentials, options=_OPTIONS)


# Requests


def get(key: bytes, range_end: bytes = b"", limit: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=range_end, limit=limit))


def put(key: bytes, value: bytes, lease: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))


def delete(key: bytes, range_end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=range_end))


def has_value(key: bytes, value: bytes) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.VALUE, result=pb.Compare.EQUAL, value=value)


def created_at(key: bytes, revision: int) -> pb.Compare:
    """Compares the key's creation revision. 0 means that the key does not exist."""
    return pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=revision)
