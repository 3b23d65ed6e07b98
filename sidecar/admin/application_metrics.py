"""Fetches the application's own Prometheus metrics, when an agent or a server passes a scrape on.

A scrape chooses only the format, its version and the escaping of names.
All else in the request comes from the sidecar's flags.
"""

import asyncio
import gzip
import io
import os
import zlib
from http import HTTPStatus

from weft import __version__
from weft.kernel import dialling
from weft.kernel.addresses import join_host_port
from weft.kernel.outgoing.http1 import BadResponse, Response, encode_head, exchange
from weft.protocol.scraping import (
    GZIP_BYTES_MAX,
    SCRAPES_MAX,
    MetricsPage,
    ScrapeFailed,
    relayed_accept,
    relayed_content_type,
)

from ..config.options import MetricsEndpoint
from .server import Headers, Page, text_page

TIMEOUT_S = 7.0  # below the relay's, so that the scraper learns who was slow
PAGE_BYTES_MAX = 16 * 1024 * 1024  # uncompressed; some 150,000 series, which the sidecar holds in memory
GZIP_LEVEL = 4  # higher levels take far longer, and gain a tenth
_TOO_LARGE = (
    f"the application's page is over {PAGE_BYTES_MAX >> 20} MiB, or {GZIP_BYTES_MAX >> 20} MiB compressed"
)


class ApplicationMetrics:
    def __init__(self, endpoint: MetricsEndpoint) -> None:
        self._endpoint = endpoint
        self._pending = 0

    async def scrape(self, accept: str) -> MetricsPage:
        """Sends one GET to the application. Raises ScrapeFailed, which never quotes the application."""
        if self._pending >= SCRAPES_MAX:
            raise ScrapeFailed(f"{SCRAPES_MAX} scrapes of the application are already pending")
        self._pending += 1
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await self._fetch(accept)
        except TimeoutError:
            raise ScrapeFailed(f"the application did not answer within {TIMEOUT_S:g} s") from None
        except BadResponse as error:
            raise ScrapeFailed(f"failed to read the application's answer: {error}") from None
        except OSError as error:
            cause = os.strerror(error.errno) if error.errno else error
            raise ScrapeFailed(
                f"failed to ask the application at port {self._endpoint.port}: {cause}"
            ) from None
        finally:
            self._pending -= 1

    async def page(self, headers: Headers) -> Page:
        """Answers a scrape on the socket for the agent."""
        try:
            found = await self.scrape(headers.get("accept", ""))
        except ScrapeFailed as error:
            return text_page(HTTPStatus.BAD_GATEWAY, str(error))
        return Page(HTTPStatus.OK, found.content_type, found.gzip, is_gzip=True)

    async def _fetch(self, accept: str) -> MetricsPage:
        fields = {
            "Host": join_host_port("localhost", self._endpoint.port),
            "User-Agent": f"weft/{__version__}",
            "Accept": f"{relayed_accept(accept)},*/*;q=0.001",
            "Accept-Encoding": "identity",
            "Connection": "close",
        }
        request = encode_head(f"GET {self._endpoint.path}", fields)
        async with exchange(self._connect(), request) as response:
            if response.status != HTTPStatus.OK:
                raise ScrapeFailed(f"the application answered with status {response.status}, not 200")
            body = await response.read_body(PAGE_BYTES_MAX + 1)
        packed = await asyncio.to_thread(_pack, body, _field(response, b"content-encoding"))
        return MetricsPage(relayed_content_type(_field(response, b"content-type")), packed)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        try:
            return await dialling.open_connection("127.0.0.1", self._endpoint.port)
        except ConnectionRefusedError as refusal:
            try:
                return await dialling.open_connection("::1", self._endpoint.port)
            except OSError:  # the machine may lack IPv6
                raise refusal from None


def _field(response: Response, name: bytes) -> str:
    return response.fields.get(name, b"").decode("latin-1").lower()


def _pack(body: bytes, encoding: str) -> bytes:
    """Returns the page as one gzip member within the limits. Raises ScrapeFailed."""
    if encoding == "gzip":  # some applications compress unasked
        body = _unpack(body)
    elif encoding not in ("", "identity"):
        raise ScrapeFailed("the application's page has a Content-Encoding other than gzip")
    if len(body) > PAGE_BYTES_MAX:
        raise ScrapeFailed(_TOO_LARGE)
    packed = gzip.compress(body, GZIP_LEVEL)
    if len(packed) > GZIP_BYTES_MAX:
        raise ScrapeFailed(_TOO_LARGE)
    return packed


def _unpack(body: bytes) -> bytes:
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(body)) as file:
            return file.read(PAGE_BYTES_MAX + 1)
    except gzip.BadGzipFile, EOFError, zlib.error:
        raise ScrapeFailed("the application's page is not valid gzip") from None
