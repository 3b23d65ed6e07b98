"""A gRPC client for etcd, with failover, deadlines, authentication and the translation of errors."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import grpc

from weft.kernel import trust
from weft.kernel.outgoing.channels import open_channel
from weft.pb.vendor.etcd.v3 import rpc_pb2 as pb
from weft.pb.vendor.etcd.v3 import rpc_pb2_grpc as rpc

from ...errors import DiskFull, TryAnotherServer
from . import limits
from .address import EtcdAddress
from .errors import EtcdDenied, EtcdRolledBack, EtcdUnreachable, HistoryCompacted
from .order import History, rollback_error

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

    def __init__(self, name: str, channel: grpc.aio.Channel) -> None:
        self.name = name
        self.channel = channel
        self.kv: Any = rpc.KVStub(channel)
        self.lease: Any = rpc.LeaseStub(channel)
        self.watch: Any = rpc.WatchStub(channel)
        self.auth: Any = rpc.AuthStub(channel)
        self.maintenance: Any = rpc.MaintenanceStub(channel)


type Request[T] = Callable[[_Endpoint, Metadata], Awaitable[T]]


class Etcd:
    """An etcd client. It uses one endpoint, and moves to the next if that one stops answering.

    Any call may raise EtcdUnreachable (the outcome is unknown), EtcdDenied, DiskFull (etcd's quota is used
    up, but a transaction may still have committed), HistoryCompacted or EtcdRolledBack.
    """

    def __init__(self, address: EtcdAddress, failed: Callable[[EtcdRolledBack], None]) -> None:
        self._address = address
        self._failed = failed
        self._endpoints = [_Endpoint(name, _open_channel(address, name)) for name in address.endpoints]
        self._current = 0  # the endpoint of calls
        self._watched = 0  # the endpoint of the last watch
        self._token = ""
        self._closed = False
        self._loop = asyncio.get_running_loop()
        self.history = History()
        self.last_contact_at = self._loop.time()  # the time of the last answer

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
        except EtcdDenied as error:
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
        await self._call(lambda stubs, meta: stubs.lease.LeaseRevoke(request, **_options(meta)), attempts=1)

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
        endpoint = self._watched = self._current
        meta = (*await self._metadata(), ("hasleader", "true"))
        requests = [
            pb.WatchRequest(
                create_request=pb.WatchCreateRequest(
                    key=key, range_end=end, start_revision=from_revision, fragment=True
                )
            )
            for key, end in ranges
        ]
        call = self._endpoints[endpoint].watch.Watch(metadata=meta)
        try:
            with self._translate_errors(endpoint):
                # Writing fails if the call has already ended. The read below then raises the real error.
                with suppress(asyncio.InvalidStateError):
                    for request in requests:
                        await call.write(request)
                async for answer in _watch_responses(call):
                    yield self._extract_events(answer)
                raise EtcdUnreachable("etcd closed the watch stream")
        finally:
            call.cancel()

    def leave_watched_endpoint(self) -> None:
        self._leave(self._watched)

    def _leave(self, endpoint: int) -> None:
        if self._current == endpoint:
            self._current = (endpoint + 1) % len(self._endpoints)

    def _extract_events(self, answer: pb.WatchResponse) -> Sequence[pb.Event]:
        self.last_contact_at = self._loop.time()
        if answer.canceled and answer.compact_revision:
            raise HistoryCompacted(f"etcd's history before {answer.compact_revision} is compacted")
        if answer.canceled:
            if "permission" in answer.cancel_reason:
                raise EtcdDenied(self._denied_message(answer.cancel_reason))
            self._token = ""
            raise EtcdUnreachable(f"etcd cancelled a watch ({answer.cancel_reason or 'no reason given'})")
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
        """Tries `attempts` endpoints, or all if that is 0. Signs in again if the token has expired."""
        left = attempts or len(self._endpoints)
        signed_in = False
        while True:
            endpoint = self._current
            try:
                return await self._call_endpoint(endpoint, ask)
            except _AuthExpired as error:
                if signed_in or not self._address.user:
                    raise EtcdDenied(self._denied_message(str(error))) from None
                self._token = ""
                signed_in = True
            except EtcdUnreachable:
                left -= 1
                if not left:
                    raise

    async def _call_endpoint[T](self, endpoint: int, ask: Request[T]) -> T:
        with self._translate_errors(endpoint):
            if self._closed:
                raise TryAnotherServer("this server is shutting down; try another server or retry later")
            answer = await ask(self._endpoints[endpoint], await self._metadata())
        self.last_contact_at = self._loop.time()
        return answer

    async def _metadata(self) -> Metadata:
        if self._address.user and not self._token:
            with self._translate_errors(self._current):
                request = pb.AuthenticateRequest(name=self._address.user, password=self._address.password)
                stubs = self._endpoints[self._current]
                self._token = (await stubs.auth.Authenticate(request, **_options(()))).token
        return (("token", self._token),) if self._token else ()

    @contextmanager
    def _translate_errors(self, endpoint: int) -> Iterator[None]:
        try:
            yield
        except grpc.aio.UsageError:  # the channel was closed meanwhile
            raise TryAnotherServer(
                "this server is shutting down; try another server or retry later"
            ) from None
        except grpc.aio.AioRpcError as error:
            translated = self._to_error(error, self._endpoints[endpoint].name)
            if isinstance(translated, EtcdUnreachable):
                self._leave(endpoint)
            raise translated from None

    def _to_error(self, error: grpc.aio.AioRpcError, endpoint: str) -> Exception:
        code = error.code()
        details = error.details() or ""
        if code is grpc.StatusCode.RESOURCE_EXHAUSTED and "space exceeded" in details:
            return DiskFull(
                "etcd has used up its quota (NOSPACE): compact and defragment it, "
                "then run `etcdctl alarm disarm`"
            )
        if code is grpc.StatusCode.OUT_OF_RANGE:
            return rollback_error(details) if "future revision" in details else HistoryCompacted(details)
        if code is grpc.StatusCode.UNAUTHENTICATED or "auth store is old" in details:
            return _AuthExpired(details)
        if code in _REFUSALS and not details.endswith(_MEMBER_ERRORS):
            return EtcdDenied(self._denied_message(details))
        return EtcdUnreachable(f"etcd does not answer at {endpoint} ({details or code.name}); retry later")

    @property
    def _user_label(self) -> str:
        return f"user {self._address.user!r}" if self._address.user else "this server"

    def _denied_message(self, details: str) -> str:
        return (
            f"etcd refuses {self._user_label} ({details}): it needs readwrite on the prefix "
            f"{self._address.prefix}/ and the right password or certificate"
        )

    async def close(self) -> None:
        self._closed = True
        for endpoint in self._endpoints:
            await endpoint.channel.close(None)


_EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]  # the types do not know it
_REFUSALS = (
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.UNIMPLEMENTED,
)
# These refusals concern only one etcd member, so the client tries the next endpoint.
_MEMBER_ERRORS = ("rpc not supported for learner", "not capable", "not leader")


class _AuthExpired(Exception):
    """The token has expired, or there was none."""


def _options(metadata: Metadata) -> Any:
    return {"timeout": limits.CALL_TIMEOUT_S, "metadata": metadata}


async def _watch_responses(call: Any) -> AsyncIterator[pb.WatchResponse]:
    while (answer := await call.read()) is not _EOF:
        yield answer
    if await call.code() is not grpc.StatusCode.OK:
        raise EtcdUnreachable(f"etcd closed the watch stream ({await call.details()})")


def _open_channel(address: EtcdAddress, endpoint: str) -> grpc.aio.Channel:
    tls = address.tls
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
