"""Plain reads go from the HTTP parser straight to the link, without aiohttp's request, task and response.

Only headers are remembered, once a request with the same bytes has passed the agent's guards. The target may
be new. Whatever is unusual in the request or its answer goes the ordinary way, which a read may always do.
"""

import asyncio
import re
import time
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial

from aiohttp import web
from aiohttp.http import HttpVersion11, RawRequestMessage
from multidict import CIMultiDict

from ..api.http.origin import is_plain
from ..api.repeated_reads import REQUEST_BYTES_MAX, REQUESTS_MAX, Done, http_response
from ..identity.errors import TokenUnknown
from ..identity.management import token_of
from .exchange import OpenResponse, ServerRequest
from .forward import CATALOG_READS, OURS
from .headers import end_to_end
from .own_node import OwnNode
from .server_client import ServerClient

_PLAIN = re.compile(r"/v1/(kv|health|catalog)/[\w/.,:=&?~-]{0,512}", re.ASCII)  # nothing to decode
_SPECIAL = re.compile("index|hash|stale|cached|token")  # parameters that the agent acts on


class PlainReads:
    """`default_token` stands for a request without one."""

    def __init__(self, servers: ServerClient, default_token: Callable[[], str], own: OwnNode) -> None:
        self._servers = servers
        self._default_token = default_token
        self._own = own
        self._known: dict[Hashable, tuple[CIMultiDict[str], str]] = {}  # headers to send, and the token
        self._large: set[str] = set()  # targets whose answers come in parts

    def remember(self, request: web.BaseRequest) -> None:
        """Takes a request that has passed the guards. Those of plain HTTP depend on more than its text."""
        key = request.raw_headers, request.secure
        if request.method != "GET" or key in self._known or is_plain(request.headers):
            return
        if sum(len(name) + len(value) for name, value in request.raw_headers) > REQUEST_BYTES_MAX:
            return
        if len(self._known) >= REQUESTS_MAX:
            self._known.clear()
        with suppress(TokenUnknown):
            self._known[key] = end_to_end(request.headers, without=OURS), token_of("", request.headers)

    def answer(self, message: RawRequestMessage, is_tls: bool, done: Done) -> None:
        """Calls `done` once, now or later."""
        asked = self._request(message, is_tls)
        coming = self._servers.begin_now(asked) if asked else None
        if coming is None:
            done(None)
        else:
            coming.add_done_callback(partial(self._answered, message.path, done))

    def _request(self, message: RawRequestMessage, is_tls: bool) -> ServerRequest | None:
        known = self._known.get((message.raw_headers, is_tls)) if message.method == "GET" else None
        if known is None or message.version != HttpVersion11 or message.should_close or message.upgrade:
            return None
        path, _, query = message.path.partition("?")
        if not _PLAIN.fullmatch(message.path) or _SPECIAL.search(query) or not CATALOG_READS.knows(path):
            return None
        if message.path in self._large or self._own.is_ahead or "Content-Length" in message.headers:
            return None
        headers, secret = known
        if secret := secret or self._default_token():
            headers = headers.copy()
            headers["X-Consul-Token"] = secret
        target, _ = self._own.claim("GET", path, message.path, None)
        return ServerRequest("GET", target, headers, needs_leader=True)

    def _answered(self, target: str, done: Done, coming: asyncio.Future[OpenResponse]) -> None:
        found = None if coming.exception() else coming.result()
        if found and found.rest:
            found.close()
            if len(self._large) >= REQUESTS_MAX:
                self._large.clear()
            self._large.add(target)
        if found and not found.rest and found.status < 500:
            done(http_response(found.status, found.headers, found.head, int(time.time())))
        else:
            done(None)
