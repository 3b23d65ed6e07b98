"""The HTTP probe of agents and supervisors. The status decides, however the body ends.

It follows redirects as Consul does, with Go's net/http. Only credentials stay closer to home than there.
"""

import asyncio
from base64 import b64encode
from collections.abc import Awaitable, Callable
from typing import NamedTuple
from urllib.parse import SplitResult, quote, unquote_to_bytes, urljoin, urlsplit

from ..kernel.addresses import bracket_host, join_host_port
from ..kernel.outgoing.http1 import BadResponse, Streams, encode_head, exchange

_PORTS = {"http": 80, "https": 443}
_REDIRECTS_TO_GET = (301, 302, 303)
_REDIRECTS = (*_REDIRECTS_TO_GET, 307, 308)
_CREDENTIALS = ("authorization", "proxy-authorization", "cookie", "cookie2", "x-consul-token")
_BODY_FIELDS = ("content-encoding", "content-language", "content-length", "content-location", "content-type")
_UNESCAPED = "%/?:@!$&'()*+,;=[]"


class Origin(NamedTuple):
    host: str
    port: int
    is_tls: bool


class Request(NamedTuple):
    url: str
    method: str = "GET"
    fields: tuple[tuple[str, str], ...] = ()
    body: bytes = b""


class Answer(NamedTuple):
    status: int
    reason: str
    body: bytearray  # as much as arrived
    location: str = ""  # of a redirect that is to be followed


Connect = Callable[[Origin], Awaitable[Streams]]
"""Opens the connection for each request, and so decides which addresses a redirect may lead to."""


async def probe(
    request: Request, connect: Connect, deadline: float, *, body_bytes_max: int, redirects_max: int = 0
) -> Answer:
    """Returns the final answer by `deadline`, on the loop's clock.

    Without a final status, raises TimeoutError, OSError, BadResponse, ValueError, or what `connect` raises.
    """
    for _ in range(1 + redirects_max):
        request = _with_user_of_url(request)
        answer = await _send(request, connect, deadline, body_bytes_max, follows_redirects=redirects_max > 0)
        if not answer.location:
            return answer
        request = _redirected(request, answer)
    raise BadResponse(f"more than {redirects_max} redirects")


def _with_user_of_url(request: Request) -> Request:
    """Adds the URL's user as a field, which follows redirects as other credentials do. A given one wins."""
    url = urlsplit(request.url)
    if not (url.username or url.password) or any(
        name.lower() == "authorization" for name, _ in request.fields
    ):
        return request
    secret = b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}")).decode()
    return request._replace(fields=(*request.fields, ("Authorization", f"Basic {secret}")))


async def _send(
    request: Request, connect: Connect, deadline: float, body_bytes_max: int, *, follows_redirects: bool
) -> Answer:
    url = urlsplit(request.url)
    origin = _origin(url)
    message = _encode(request, url, origin)
    answer = None
    try:
        async with asyncio.timeout_at(deadline), exchange(connect(origin), message) as response:
            answer = Answer(response.status, response.reason, bytearray())
            location = response.fields.get(b"location")
            if follows_redirects and response.status in _REDIRECTS and location:
                return answer._replace(location=location.decode(errors="replace"))
            await response.read_body_into(answer.body, body_bytes_max)
    except OSError, BadResponse:
        if answer is None:
            raise
    return answer


def _origin(url: SplitResult) -> Origin:
    if url.scheme not in _PORTS or not url.hostname:
        raise BadResponse("redirected to a location that is no http:// or https:// URL")
    host = url.hostname if url.hostname.isascii() else url.hostname.encode("idna").decode()
    return Origin(host, _PORTS[url.scheme] if url.port is None else url.port, url.scheme == "https")


def _encode(request: Request, url: SplitResult, origin: Origin) -> bytes:
    """There is no Accept-Encoding, because the body is shown without decompression."""
    is_default_port = origin.port == _PORTS[url.scheme]
    defaults = {
        "Host": bracket_host(origin.host) if is_default_port else join_host_port(origin.host, origin.port),
        "User-Agent": "Weft Health Check",
        "Accept": "*/*",
        "Connection": "close",
    }
    if request.body or request.method in ("POST", "PUT", "PATCH"):
        defaults["Content-Type"] = "application/octet-stream"
        defaults["Content-Length"] = str(len(request.body))
    given = {name.lower() for name, _ in request.fields}
    fields = [(name, value) for name, value in defaults.items() if name.lower() not in given]
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    start = f"{request.method} {quote(target, _UNESCAPED)}"
    return encode_head(start, [*fields, *request.fields]) + request.body


def _redirected(request: Request, answer: Answer) -> Request:
    """Returns the request that follows a redirect. What one redirect drops, no later one brings back."""
    url = urljoin(request.url, answer.location)
    dropped = list[str]()
    if urlsplit(answer.location).netloc:
        dropped.append("host")
    if not _may_share_credentials(_origin(urlsplit(request.url)), _origin(urlsplit(url))):
        dropped += _CREDENTIALS
    if answer.status in _REDIRECTS_TO_GET:
        dropped += _BODY_FIELDS
        request = request._replace(method="HEAD" if request.method == "HEAD" else "GET", body=b"")
    fields = tuple((name, value) for name, value in request.fields if name.lower() not in dropped)
    return request._replace(url=url, fields=fields)


def _may_share_credentials(old: Origin, new: Origin) -> bool:
    """Another port of a host is often another service, unless the redirect moves from HTTP to HTTPS."""
    return new == old or (new.host == old.host and new.is_tls and not old.is_tls)
