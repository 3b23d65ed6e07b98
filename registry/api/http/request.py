"""The request type of permission checks and the audit log. It came by HTTP, or on an agent's WebSocket."""

import asyncio

from aiohttp import web
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL


class BufferedRequest:
    """A request that carries its whole body, as on an agent's link. It has the peer of `opening`, such as the
    request that opened the link. The attributes are those of aiohttp's request, which is costly to clone."""

    __slots__ = ("body", "headers", "method", "opening", "path", "rel_url", "remote", "secure")

    def __init__(
        self,
        opening: web.BaseRequest,
        method: str,
        rel_url: URL,
        headers: CIMultiDict[str] | CIMultiDictProxy[str],
        body: bytes,
    ) -> None:
        self.opening = opening
        self.remote = opening.remote
        self.secure = opening.secure
        self.method = method
        self.rel_url = rel_url
        self.path = rel_url.path
        self.headers = headers
        self.body = body

    @property
    def raw_path(self) -> str:
        return self.rel_url.raw_path_qs

    @property
    def transport(self) -> asyncio.Transport | None:
        return self.opening.transport

    def without_body(self) -> web.BaseRequest:
        """Returns the request without its body, in the form that the browser gate can rewrite."""
        return self.opening.clone(method=self.method, rel_url=self.rel_url, headers=self.headers)


type Request = web.BaseRequest | BufferedRequest
