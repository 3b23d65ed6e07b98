"""Forwards to a server each API request that the agent does not answer itself.

A large response is streamed, so neither a large snapshot nor a blocking query holds memory here. Hop-by-hop
headers (RFC 9110, 7.6.1) are dropped in both directions.
"""

import socket
from collections.abc import AsyncIterator
from urllib.parse import unquote_plus

import structlog
from aiohttp import web
from multidict import CIMultiDict

from weft.host import linux
from weft.kernel.codes import Code
from weft.kernel.errors import UsageError

from ...api import server_paths
from ...api.http.audit import SYNC
from ...api.http.body import read_body
from ...api.http.errors import BodyTooLarge, NotFound, ValueTooLarge
from ...api.http.origin import FORWARDED_FOR, forwarded_for_value
from ...api.http.query import Query
from ...api.http.request_token import RequestToken
from ...api.link_frames import PART_BYTES
from ...api.route_table import WITHOUT_V1, Paths
from ...cluster.forward import FORWARDED
from ...errors import OutcomeUnknown
from ...identity.management import DEFAULT_TOKEN_HEADER, token_header
from .cached_reads import CachedReads, parse_cache_control
from .exchange import REQUEST_TIMEOUT_S, BodyStream, OpenResponse, ServerRequest
from .headers import HOP_BY_HOP, strip_hop_by_hop
from .own_node import OwnNode
from .server_client import RESTORE_PATH, ServerClient
from .shared_watches import blocking_timeout_s

log = structlog.get_logger(__name__)

FORWARDS_MAX = 3500  # concurrent requests, blocking queries included; below a server's limit per address
UPLOAD_S = 600.0  # the timeout of a restore; a server answers only after applying the whole snapshot
PLAN_S = 30.0  # a busy leader may plan a large folder for longer than REQUEST_TIMEOUT_S
_PLANS = ("/v1/mesh/plan", "/v1/mesh/apply", "/v1/mesh/undo/")
STRIPPED_HEADERS = HOP_BY_HOP.union(
    ("host", "content-length", "expect", "origin", "x-consul-token", "authorization"),
    (FORWARDED.lower(), SYNC.lower()),
)
"""Request headers that the agent sets or drops. The agent has already checked `Origin`."""

CATALOG_READS = Paths(server_paths.CATALOG_READS)
"""The routes that read the catalog. Their responses depend only on the request and the servers' state, so
clients with identical requests can share one response."""


class TooManyForwards(UsageError):
    """Expected. The agent has reached its limit of concurrent requests."""


class Forwarder:
    """Forwards API requests to a server."""

    def __init__(self, servers: ServerClient, reads: CachedReads, own: OwnNode) -> None:
        self._servers = servers
        self._reads = reads
        self._own = own
        self._count = 0

    async def handle(self, request: web.BaseRequest, token: RequestToken) -> web.StreamResponse:
        """Forwards a client's request to a server, and relays the response.

        Raises NoServers, OutcomeUnknown, BodyTooLarge, TooManyForwards, BadRequest.
        """
        if self._count >= FORWARDS_MAX:
            raise TooManyForwards(f"over {FORWARDS_MAX} requests are in flight; retry later")
        self._count += 1
        try:
            return await self._forward(request, token)
        finally:
            self._count -= 1

    async def _forward(self, request: web.BaseRequest, token: RequestToken) -> web.StreamResponse:
        method = request.method
        url = request.rel_url
        path = request.path
        streams = method == "PUT" and path == RESTORE_PATH
        has_body = request.body_exists and not streams
        whole = await read_body(request, _too_large_error(request)) or None if has_body else None
        if self._own.has_pending_changes:
            await self._own.wait_for_sync()
        sent, whole = self._own.add_node_name(method, path, strip_token_param(url.raw_path_qs), whole)
        query = Query(url.query)
        secret = token.secret
        headers = _forward_headers(request, secret)
        if secret and token.is_default and path.startswith("/v1/acl/"):
            # Mark the token as the agent's default, so that the server does not reveal or revoke it.
            headers[DEFAULT_TOKEN_HEADER] = "1"
        is_read = method == "GET" and whole is None and path in CATALOG_READS
        outgoing = ServerRequest(
            method,
            sent,
            headers,
            _iter_body(request) if streams else whole,
            UPLOAD_S if streams else PLAN_S if path.startswith(_PLANS) else response_timeout_s(query),
            repeatable=not streams,
            wait_s=query.wait_s() if is_read and query.index() else 0.0,
            needs_leader=is_read and not (query.flag("stale") or query.flag("max_stale")),
        )
        control = parse_cache_control(method, path, query, request.headers)
        answer = await (
            self._reads.serve(outgoing, control, secret) if control else self._servers.send(outgoing)
        )
        if answer.rest is None:
            return web.Response(status=answer.status, headers=answer.headers, body=answer.head)
        try:
            return await _stream_response(request, answer, answer.rest)
        finally:
            answer.close()


def _too_large_error(request: web.BaseRequest) -> type[BodyTooLarge]:
    return ValueTooLarge if request.path.startswith("/v1/kv/") else BodyTooLarge


def _forward_headers(request: web.BaseRequest, secret: str) -> CIMultiDict[str]:
    sent = strip_hop_by_hop(request.headers, STRIPPED_HEADERS)
    sent.update(token_header(secret))
    # Send the client's address, or a server on this machine would mistake remote clients for local ones.
    if request.method != "GET":
        sent[FORWARDED_FOR] = forwarded_for_value(request.remote or "", request.headers)
    return sent


async def _stream_response(
    request: web.BaseRequest, answer: OpenResponse, rest: BodyStream
) -> web.StreamResponse:
    """Streams a server's response to the client. Raises ConnectionResetError if it breaks off."""
    _limit_send_buffer(request)
    response = web.StreamResponse(status=answer.status, headers=answer.headers)
    await response.prepare(request)
    if answer.head:
        await response.write(answer.head)
    try:
        while block := await rest.read():
            await response.write(block)
    except OutcomeUnknown as error:
        log.warning("failed to read a server's response", error=str(error))
        raise ConnectionResetError("lost the connection to the server") from error
    await response.write_eof()
    return response


def _limit_send_buffer(request: web.BaseRequest) -> None:
    """Limits the send buffer. Otherwise the kernel takes megabytes at once, and then nothing for minutes
    while a slow client reads. The server would mistake that pause for a client that has stopped."""
    sock = request.transport.get_extra_info("socket") if request.transport else None
    if sock is not None and sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, linux.TCP_NOTSENT_LOWAT, PART_BYTES)


async def _iter_body(request: web.BaseRequest) -> AsyncIterator[bytes]:
    while block := await request.content.readany():
        yield block


def response_timeout_s(query: Query) -> float:
    """How long the first byte of an answer may take. Raises BadRequest."""
    return blocking_timeout_s(query.wait_s()) if query.index() or query.text("hash") else REQUEST_TIMEOUT_S


def strip_token_param(path_and_query: str) -> str:
    """Removes the token from the query. It travels in a header instead, because URLs end up in logs."""
    # Require a leading slash. Otherwise the `*` of `OPTIONS *` would become part of the server URL's host.
    if not path_and_query.startswith("/"):
        raise NotFound(WITHOUT_V1).with_code(Code.UNKNOWN_ENDPOINT)
    path, mark, query = path_and_query.partition("?")
    if not query:
        return path
    parts = [part for part in query.split("&") if not _is_token_param(part)]
    return path + (mark + "&".join(parts) if parts else "")


def _is_token_param(part: str) -> bool:
    return unquote_plus(part.partition("=")[0]) == "token"
