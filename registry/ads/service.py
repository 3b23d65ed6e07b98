"""The gRPC methods of the xDS port. Each stream needs service:write on the service behind its proxy."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import structlog
from google.protobuf.message import DecodeError

from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.errors import WeftError
from weft.pb.mesh.v1.mesh_pb2 import Open
from weft.pb.vendor.envoy.v3.load_stats_pb2 import LoadStatsRequest, LoadStatsResponse
from weft.protocol.data_planes import Plane
from weft.protocol.ports import with_port

from ..acl.access import Access
from ..acl.caller import Caller, DeniedByDownPolicy, PermissionDenied
from ..api.agent.machine import record_if_missing
from ..api.http.current_caller import caller_for_token
from ..api.http.handling import Dependencies
from ..catalog.tables.services import CONNECT_PROXY, SERVICES
from ..errors import Conflict, NotFound
from ..identity.errors import TokenUnknown
from ..identity.management import extract_token
from ..limits.rate import RateLimit
from ..local_services.permission import may_run, require_identity
from ..push.session import ProtocolViolation
from ..rpc.respond import to_grpc_status
from ..xds.contract import DENIAL_REMEDY, PROXY_KEY, TOKEN_KEY
from ..xds.names import APP_CLUSTERS
from ..xds.planes import detect_plane
from . import wire
from .closing import closing_response
from .credentials import CredentialStore
from .feed import Feed
from .quota import Quota
from .stream import Stream, reauthorize_loop

log = structlog.get_logger(__name__)

FIRST_REQUEST_S = 10.0
CLOSING_S = 1.0
SWEEP_S = 60.0  # the interval of the sweep for deregistered proxies
LOAD_REPORT_S = 1  # `weft drain` expects a report each second
REPORT_PAUSE_S = LOAD_REPORT_S / 10  # the least pause between a stream's load reports; each may call a server
SERVICE_STREAMS_MAX = 1024  # per service on this node: 32 gRPC processes with 32 targets each
# The most streams, all about to be refused, from tokens without service:write on any local sidecar.
UNAUTHORIZED_STREAMS_MAX = 16
UINT64_MAX = 2**64 - 1
LOG_PER_S = 1 / 60  # log rate limit per error message, since clients retry for ever
LOG_BURST = 1
REASONS_MAX = 1024  # distinct error messages that the rate limit tracks; clients control part of the text
Context = grpc.aio.ServicerContext[Any, Any]
Authorize = Callable[[], Awaitable[None]]


class Service:
    """The ADS and LRS methods. They take raw bytes, so the listener need not load Envoy's generated code."""

    def __init__(
        self, parts: Dependencies, data_dir: Path | None, servers: Callable[[], Sequence[str]]
    ) -> None:
        self._parts = parts
        self._servers = servers
        self._credentials = CredentialStore(parts.credentials, data_dir)
        self._feeds: dict[tuple[str, str], Feed] = {}  # by instance key and service
        self._quotas: dict[str, Quota] = {}  # by service
        self._unauthorized = Quota("clients without service:write", UNAUTHORIZED_STREAMS_MAX, parts.clock)
        self._logged = RateLimit(LOG_PER_S, LOG_BURST, REASONS_MAX)
        self._tasks = Tasks()
        self._tasks.spawn_loop(self._sweep_deregistered, "sweep of deregistered xDS proxies")

    async def close(self) -> None:
        await self._tasks.close()

    async def discover(self, context: Context, *, is_delta: bool) -> None:
        decode = partial(wire.decode, is_delta=is_delta)
        async with self._abort_on_error(context):
            first, feed, authorize = await self._admit_stream(
                context, lambda data: decode(data).node.id, partial(self._close_port, context, is_delta)
            )
            quota = self._service_quota(feed.service)
            with quota.stream_slot():
                async with quota.throttle():
                    clock = self._parts.clock
                    stream = Stream(feed, decode(first), authorize, quota, clock, is_delta=is_delta)
                del first
                await stream.run(partial(_read_request, context), context.write)

    async def load_stats(self, context: Context) -> None:
        """While the instance drains, tells a server how many requests Envoy has open to the application."""
        async with self._abort_on_error(context):
            first, feed, authorize = await self._admit_stream(
                context, lambda message: LoadStatsRequest.FromString(message).node.id
            )
            del first
            with self._service_quota(feed.service).stream_slot():
                reports = self._forward_load_reports(context, feed, authorize)
                await run_until_first(reports, reauthorize_loop(authorize))

    async def _forward_load_reports(self, context: Context, feed: Feed, authorize: Authorize) -> None:
        begun = 0
        wanted = _load_stats_response(feed)
        await context.write(wanted)
        while (data := await _read_request(context)) is not None:
            if self._feeds.get((feed.instance_key, feed.service)) is not feed:
                return  # the proxy was deregistered
            if wanted != (wanted := _load_stats_response(feed)):
                await context.write(wanted)
            if feed.is_draining:
                await authorize()
                async with self._service_quota(feed.service).throttle():
                    under_way, issued = _parse_request_counts(data)
                begun += issued
                feed.report_open(Open(requests=min(under_way, UINT64_MAX), begun=min(begun, UINT64_MAX)))
            else:
                begun = 0
            del data  # an idle stream must not keep its last message in memory
            await asyncio.sleep(REPORT_PAUSE_S)

    async def _admit_stream(
        self,
        context: Context,
        node_id: Callable[[bytes], str],
        on_denied: Callable[[bytes], Awaitable[None]] | None = None,
    ) -> tuple[bytes, Feed, Authorize]:
        """Returns the first request, the client's feed, and the token check that the stream must repeat."""
        metadata = {key: str(value) for key, value in context.invocation_metadata() or ()}
        token = metadata.get(TOKEN_KEY, "")
        quota = await self._token_quota(token)
        with quota.stream_slot():
            first = await _read_first_request(context)
            async with quota.throttle():
                feed_now = partial(self._authorized_feed, metadata.get(PROXY_KEY, node_id(first)), token)
            try:
                feed = await feed_now()
            except PermissionDenied as error:
                if on_denied and not isinstance(error.__cause__, DeniedByDownPolicy):
                    await on_denied(first)
                raise

        async def authorize() -> None:
            if await feed_now() is not feed:
                raise Conflict("the proxy was re-registered: reconnect")

        return first, feed, authorize

    async def _close_port(self, context: Context, is_delta: bool, data: bytes | None) -> None:
        """Sends a client whose token was denied the xDS responses that close its inbound port.

        For a short time, it answers the subscriptions that a client repeats when it reconnects. `data` is the
        first request.
        """
        is_envoy = False
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSING_S):
                while data is not None:
                    async with self._unauthorized.throttle():
                        message = wire.decode(data, is_delta=is_delta)
                        is_envoy |= detect_plane(message.node.user_agent_name) is Plane.ENVOY
                        response = closing_response(message, is_envoy)
                    if response:
                        await context.write(wire.encode(response, is_delta=is_delta))
                    data = await _read_request(context)

    async def _token_quota(self, token: str) -> Quota:
        """Returns the resource budget that a new stream uses until its first request names its proxy. That is
        the budget of the least busy service that the token may write."""
        try:
            caller = await self._authenticate(token)
        except PermissionDenied, TokenUnknown:
            return self._unauthorized
        names = {
            row.connects_to
            for row in self._parts.agent.services()
            if row.kind == CONNECT_PROXY
            and (may_run(caller, row) or caller.may.allows("service", row.connects_to, Access.WRITE))
        }
        own = map(self._service_quota, names)
        return min(own, key=lambda quota: quota.streams, default=self._unauthorized)

    def _service_quota(self, service: str) -> Quota:
        if service not in self._quotas:
            self._quotas[service] = Quota(f"service {service}", SERVICE_STREAMS_MAX, self._parts.clock)
        return self._quotas[service]

    async def _authenticate(self, token: str, *, may_have_ended: bool = True) -> Caller:
        # Try to catch up with the leader. If that fails, the last known rights apply, as on an agent.
        if self._parts.is_server:
            await self._parts.server.admission.catch_up()
        resolved = await self._parts.machine.resolve(self._secret(token), may_have_ended=may_have_ended)
        return await caller_for_token(self._parts, resolved)

    def _secret(self, token: str) -> str:
        return extract_token(token, {}) or self._parts.tokens.get("default")

    async def _authorized_feed(self, proxy_id: str, token: str) -> Feed:
        """Returns the proxy's feed, if the token may use it. Raises NotFound, PermissionDenied, NoServers."""
        parts = self._parts
        subject = f"proxy {proxy_id[:128]!r}"
        node = parts.agent.node.name
        # A running client cannot be handed another secret. But only a token that works gets a first key.
        has_key = self._credentials.has(parts.agent.instance_key(proxy_id))
        try:
            caller = await self._authenticate(token, may_have_ended=has_key)
            row = parts.log.view()[SERVICES].get((node, proxy_id))
            if row is None or row.kind != CONNECT_PROXY:
                raise NotFound(
                    f"{subject} is not a sidecar of this node: register its service on this node with "
                    "Connect.SidecarService, and set the sidecar's id as node.id"
                )
            require_identity(caller, row)
            if not has_key:
                caller.require_token()
        except (PermissionDenied, TokenUnknown) as error:
            raise PermissionDenied(f"{subject}: {str(error).rstrip('.')}; {DENIAL_REMEDY}") from error
        with suppress(WeftError):  # the stream's next check tries again
            await record_if_missing(parts, caller, self._secret(token), row.id, is_local=True)
        self._credentials.accessor_ids[row.instance_key] = caller.accessor_id
        key = row.instance_key, row.connects_to
        if key not in self._feeds:
            self._feeds[key] = Feed(*key, self._credentials, self._servers, parts.clock)
        return self._feeds[key]

    @asynccontextmanager
    async def _abort_on_error(self, context: Context) -> AsyncIterator[None]:
        try:
            yield
        except DecodeError:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the request is not xDS v3")
        except grpc.aio.InternalError:
            pass  # the client hung up during a write
        except Exception as error:
            code, reason = to_grpc_status(error)
            if self._logged.take(reason, self._parts.clock.monotonic()) and self._unauthorized.may_log():
                log.warning("xDS stream failed", error=reason)
            await context.abort(code, reason)

    async def _sweep_deregistered(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            registered = {(row.instance_key, row.connects_to) for row in self._parts.agent.services()}
            self._feeds = {key: feed for key, feed in self._feeds.items() if key in registered}
            self._quotas = {name: quota for name, quota in self._quotas.items() if quota.streams}
            self._credentials.prune(key for key, _ in registered)


async def _read_request(context: Context) -> bytes | None:
    """Reads the next request, or returns None once the client has hung up. Avoids gRPC's request iterator,
    which would keep the last request in memory."""
    data = await context.read()
    return data if isinstance(data, bytes) else None


async def _read_first_request(context: Context) -> bytes:
    with suppress(TimeoutError):
        async with asyncio.timeout(FIRST_REQUEST_S):
            if (data := await _read_request(context)) is not None:
                return data
    raise ProtocolViolation(f"no xDS request within {FIRST_REQUEST_S:g} s")


def _load_stats_response(feed: Feed) -> bytes:
    clusters = [with_port(name, port) for port in feed.port_names or [""] for name in APP_CLUSTERS]
    wanted = LoadStatsResponse(clusters=clusters)
    wanted.load_reporting_interval.seconds = LOAD_REPORT_S
    return wanted.SerializeToString()


def _parse_request_counts(report: bytes) -> tuple[int, int]:
    """Returns the number of requests in progress, and the number issued since the last report."""
    clusters = LoadStatsRequest.FromString(report).cluster_stats
    stats = [locality for cluster in clusters for locality in cluster.upstream_locality_stats]
    return sum(locality.total_requests_in_progress for locality in stats), sum(
        locality.total_issued_requests for locality in stats
    )
