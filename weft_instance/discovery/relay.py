"""The HTTP client with which the API of `--mesh-discovery` sends requests on to the registry.

It adds no token: each request carries that of whoever asks.
"""

import ssl
from collections.abc import Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple

import aiohttp
import orjson
from aiohttp import web
from multidict import CIMultiDict
from yarl import URL

from weft.api_client.client import RESPONSE_BYTES_MAX, UNIX, USER_AGENT
from weft.kernel.codes import Code, from_headers
from weft.kernel.outgoing.sessions import open_session

CONNECT_S = 5.0
INDEX = "X-Consul-Index"
TOKEN = "X-Consul-Token"
_HOP_BY_HOP = frozenset(
    ("connection", "keep-alive", "proxy-authorization", "te", "trailer", "transfer-encoding", "upgrade")
)
_OF_THE_VIEW = frozenset(("host", "origin", "expect"))  # they were meant for the view, which has obeyed them
_OF_THE_BODY = frozenset(("content-length", "content-encoding", "accept-encoding"))


class Answer(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_ok(self) -> bool:
        return self.status == 200

    @property
    def log_index(self) -> int:
        text = self.headers.get(INDEX, "")
        return int(text) if text.isdecimal() else 0

    def to_response(self) -> web.Response:
        return web.Response(status=self.status, headers=_without(self.headers, _OF_THE_BODY), body=self.body)


class Sender(NamedTuple):
    """The headers and the query parameters that say who asks."""

    headers: Mapping[str, str]
    query: tuple[tuple[str, str], ...] = ()
    spare: str = ""  # replaces a token that the registry no longer knows

    @classmethod
    def of(cls, request: web.BaseRequest) -> Sender:
        query = tuple(("token", token) for token in request.query.getall("token", ()))
        return cls(_without(request.headers, _OF_THE_VIEW | _OF_THE_BODY), query)

    @classmethod
    def with_token(cls, token: str, spare: str = "") -> Sender:
        return cls({"User-Agent": USER_AGENT} | ({TOKEN: token} if token else {}), spare=spare)


class Relay:
    """`registry` is a URL or `unix://PATH`. Methods raise aiohttp's ClientError, or TimeoutError."""

    def __init__(self, registry: str, tls: ssl.SSLContext | None) -> None:
        is_unix = registry.startswith(UNIX)
        self._base = URL("http://localhost" if is_unix else registry)
        self._tls = tls or True
        self._session = open_session(
            connector=aiohttp.UnixConnector(registry.removeprefix(UNIX), limit=0)
            if is_unix
            else aiohttp.TCPConnector(limit=0),
            cookie_jar=aiohttp.DummyCookieJar(),  # or else one client's session would serve the next
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_S),
            auto_decompress=False,
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        )

    async def close(self) -> None:
        await self._session.close()

    async def ask(
        self,
        sender: Sender,
        method: str,
        path: str,
        query: Iterable[tuple[str, str]] = (),
        body: object = None,
    ) -> Answer:
        """Returns the whole answer. A `body` that is not bytes is sent as JSON."""
        pairs = [*(pair for pair in query if pair[0] != "token"), *sender.query]
        data = body if body is None or isinstance(body, bytes) else orjson.dumps(body)
        url = self._base.with_path(path).with_query(pairs)
        answer = await self._fetch(method, url, sender.headers, data or None)
        if answer.status == 403 and sender.spare and from_headers(answer.headers).code is Code.TOKEN_UNKNOWN:
            return await self._fetch(method, url, {**sender.headers, TOKEN: sender.spare}, data or None)
        return answer

    async def _fetch(self, method: str, url: URL, headers: Mapping[str, str], data: bytes | None) -> Answer:
        async with self._open(method, url, headers, data) as response:
            whole = bytearray()
            async for block in response.content.iter_any():
                whole += block
                if len(whole) > RESPONSE_BYTES_MAX:
                    raise aiohttp.ClientPayloadError("the answer is too large")
            return Answer(response.status, response.headers, bytes(whole))

    async def pass_through(self, request: web.BaseRequest, body: bytes | None = None) -> web.StreamResponse:
        """Streams the request and its answer unchanged. Give `body` if it has been read already."""
        url = URL(f"{self._base}{request.rel_url.raw_path_qs}", encoded=True)
        data = request.content if body is None and request.body_exists else body or None
        async with self._open(request.method, url, _without(request.headers, _OF_THE_VIEW), data) as answer:
            response = web.StreamResponse(status=answer.status, headers=_without(answer.headers))
            try:
                await response.prepare(request)
                async for block in answer.content.iter_any():
                    await response.write(block)
            except aiohttp.ClientError, ConnectionError:
                if request.transport is not None:
                    request.transport.close()  # the client must not take a part for the whole
            return response

    def _open(
        self, method: str, url: URL, headers: Mapping[str, str], data: Any
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        return self._session.request(
            method, url, headers=headers, data=data, allow_redirects=False, ssl=self._tls
        )


def _without(headers: Mapping[str, str], names: frozenset[str] = frozenset()) -> CIMultiDict[str]:
    return CIMultiDict(
        (name, value)
        for name, value in headers.items()
        if name.lower() not in names and name.lower() not in _HOP_BY_HOP
    )
