"""The gRPC methods of the xDS port. Each stream needs service:write on the service behind its proxy."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import structlog
from google.protobuf.message import DecodeError

from weft.kernel.aio import Tasks
from weft.pb.mesh.v1.mesh_pb2 import Open
from weft.pb.vendor.envoy.v3.load_stats_pb2 import LoadStatsRequest, LoadStatsResponse

from ..acl.access import Access
from ..acl.caller import PermissionDenied
from ..api.current_caller import caller_by
from ..api.handling import Parts
from ..catalog.tables.services import CONNECT_PROXY, SERVICES
from ..errors import Conflict, NotFound
from ..identity.errors import TokenUnknown
from ..identity.management import token_of
from ..limits.rate import RateLimit
from ..rpc.respond import status_of
from ..rpc.session import ProtocolViolation
from ..xds.names import APP_CLUSTERS
from . import wire
from .contract import DENIAL_REMEDY, PROXY_KEY, TOKEN_KEY
from .credentials import CredentialStore
from .feed import Feed
from .stream import Stream

log = structlog.get_logger(__name__)

FIRST_REQUEST_S = 10.0
SWEEP_S = 60.0  # between two looks for proxies that are gone
LOAD_REPORT_S = 1  # `weft drain` expects a report each second
LOG_PER_S, LOG_BURST = 1 / 60, 1  # of one reason, since clients try again without end
Context = grpc.aio.ServicerContext[Any, Any]


class Service:
    """Messages are bytes, so that the listener needs none of Envoy's contracts."""

    def __init__(self, parts: Parts, data_dir: Path | None, servers: Callable[[], Sequence[str]]) -> None:
        self._parts = parts
        self._servers = servers
        self._credentials = CredentialStore(parts.credentials, data_dir)
        self._feeds: dict[tuple[str, str], Feed] = {}  # by instance key and service
        self._logged = RateLimit(LOG_PER_S, LOG_BURST)
        self._tasks = Tasks()
        self._tasks.spawn(self._sweep(), "xDS proxies that are gone")

    async def close(self) -> None:
        await self._tasks.close()

    async def discover(self, requests: AsyncIterator[bytes], context: Context, *, is_delta: bool) -> None:
        async with self._with_status(context):
            first = wire.decode(await _first(requests), is_delta=is_delta)
            feed, authorize = await self._admit(first.node.id, context)
            stream = Stream(feed, first, authorize, self._parts.clock, is_delta=is_delta)
            await stream.run(requests, context.write)

    async def load_stats(self, requests: AsyncIterator[bytes], context: Context) -> None:
        """While the instance drains, passes Envoy's counts of requests to the application on to a server."""
        async with self._with_status(context):
            proxy_id = LoadStatsRequest.FromString(await _first(requests)).node.id
            wanted = LoadStatsResponse(clusters=APP_CLUSTERS)
            wanted.load_reporting_interval.seconds = LOAD_REPORT_S
            feed, authorize = await self._admit(proxy_id, context)
            await context.write(wanted.SerializeToString())
            begun = 0
            async for data in requests:
                if self._feeds.get((feed.instance_key, feed.service)) is not feed:
                    return  # the proxy was deregistered
                if not feed.is_draining:
                    begun = 0
                    continue
                await authorize()
                clusters = LoadStatsRequest.FromString(data).cluster_stats
                stats = [it for cluster in clusters for it in cluster.upstream_locality_stats]
                begun += sum(it.total_issued_requests for it in stats)
                feed.tell(Open(requests=sum(it.total_requests_in_progress for it in stats), begun=begun))

    async def _admit(self, node_id: str, context: Context) -> tuple[Feed, Callable[[], Awaitable[None]]]:
        """The client's feed, and the check to repeat while its stream lives."""
        metadata = {key: str(value) for key, value in context.invocation_metadata() or ()}
        feed_now = partial(self._feed, metadata.get(PROXY_KEY, node_id), metadata.get(TOKEN_KEY, ""))
        feed = await feed_now()

        async def authorize() -> None:
            if await feed_now() is not feed:
                raise Conflict("the proxy was registered anew: connect again")

        return feed, authorize

    async def _feed(self, proxy_id: str, token: str) -> Feed:
        """Raises NotFound, PermissionDenied, NoServers."""
        parts, subject = self._parts, f"proxy {proxy_id[:128]!r}"
        node = parts.agent.node.name
        try:
            caller = await caller_by(parts, token_of(token, {}) or parts.tokens.of("default"))
            row = parts.log.view()[SERVICES].get((node, proxy_id))
            if row is None or row.kind != CONNECT_PROXY:
                raise NotFound(
                    f"{subject} is not a sidecar of this node: register its service here with "
                    "Connect.SidecarService, and give the sidecar's id as node.id"
                )
            caller.require_found("service", row.connects_to, Access.WRITE)
        except (PermissionDenied, TokenUnknown) as error:
            raise PermissionDenied(f"{subject}: {str(error).rstrip('.')}; {DENIAL_REMEDY}") from None
        key = row.instance_key, row.connects_to
        if key not in self._feeds:
            self._feeds[key] = Feed(*key, self._credentials, self._servers, parts.clock)
        return self._feeds[key]

    @asynccontextmanager
    async def _with_status(self, context: Context) -> AsyncIterator[None]:
        """Ends the call with the status of an error. Both the client and this process log the reason."""
        try:
            yield
        except DecodeError:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the request is not xDS v3")
        except grpc.aio.InternalError:
            pass  # the client hung up during a write
        except Exception as error:
            code, reason = status_of(error)
            if self._logged.take(reason, self._parts.clock.monotonic()):
                log.warning("xDS stream ended", reason=reason)
            await context.abort(code, reason)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            registered = {(row.instance_key, row.connects_to) for row in self._parts.agent.services()}
            self._feeds = {key: feed for key, feed in self._feeds.items() if key in registered}
            self._credentials.keep_only(key for key, _ in registered)


async def _first(requests: AsyncIterator[bytes]) -> bytes:
    try:
        async with asyncio.timeout(FIRST_REQUEST_S):
            return await anext(requests)
    except (TimeoutError, StopAsyncIteration):
        raise ProtocolViolation(f"no xDS request within {FIRST_REQUEST_S:g} s") from None
