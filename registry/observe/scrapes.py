"""Fetches gzipped metrics from a sidecar, over its stream to this server or over a local Unix socket."""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from http import HTTPStatus
from itertools import count

from weft.kernel.outgoing.http1 import BadResponse, encode_head, exchange
from weft.pb.mesh.v1.observe_pb2 import ObservationRequest, Scrape, Scraped
from weft.protocol.scraping import (
    GZIP_BYTES_MAX,
    NO_APP_METRICS,
    SCRAPES_MAX,
    MetricsPage,
    ScrapeFailed,
    Source,
    metrics_socket,
    relayed_content_type,
)
from weft.telemetry.exposition import negotiate

CAUSE_CHARS_MAX = 200  # of a sidecar's words for a failed scrape; its own are shorter


class StreamScraper:
    """Scrapes over one sidecar's gRPC stream to this server. The caller sets the time-out."""

    def __init__(self, ask: Callable[[ObservationRequest], None]) -> None:
        self._ask = ask
        self._ids = count(1)
        self._waiting: dict[int, asyncio.Future[Scraped]] = {}
        self._pending = Counter[Source]()  # so that a slow application leaves room for its sidecar's scrapes

    async def scrape(self, source: Source, accept: str) -> MetricsPage:
        """Raises ScrapeFailed."""
        if self._pending[source] >= SCRAPES_MAX:
            raise ScrapeFailed(f"{SCRAPES_MAX} scrapes are already pending")
        number = next(self._ids)
        self._waiting[number] = asyncio.get_running_loop().create_future()
        self._pending[source] += 1
        try:
            self._ask(_request(source, Scrape(id=number, accept=accept)))
            answer = await self._waiting[number]
        finally:
            del self._waiting[number]
            self._pending[source] -= 1
        if not answer.gzip:
            raise ScrapeFailed(_one_line(answer.error) or "the metrics page is too large")
        return MetricsPage(relayed_content_type(answer.content_type or negotiate(accept).value), answer.gzip)

    def on_response(self, answer: Scraped) -> None:
        waiting = self._waiting.get(answer.id)
        if waiting and not waiting.done():
            waiting.set_result(answer)


def _request(source: Source, scrape: Scrape) -> ObservationRequest:
    if source is Source.APPLICATION:
        return ObservationRequest(scrape_application=scrape)
    return ObservationRequest(scrape=scrape)


async def scrape_locally(instance_key: str, source: Source, accept: str) -> MetricsPage | None:
    """Returns None if no such sidecar runs here. Raises ScrapeFailed. The caller sets the time-out."""
    fields = {"Host": "localhost", "Accept": accept, "Accept-Encoding": "gzip"}
    # aiohttp cannot be used: it connects through the loop, and uvloop refuses abstract socket names.
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        if connection.connect_ex(metrics_socket(instance_key)):
            return None
        opening = asyncio.open_unix_connection(sock=connection.dup())
    try:
        async with exchange(opening, encode_head(f"GET {source.value}", fields)) as response:
            body = await response.read_body(GZIP_BYTES_MAX + 1)
    except (OSError, BadResponse) as error:
        raise ScrapeFailed(f"failed to read the sidecar's response ({error})") from None
    if response.status == HTTPStatus.NOT_FOUND:
        raise ScrapeFailed(NO_APP_METRICS)
    if response.status != HTTPStatus.OK:
        raise ScrapeFailed(_one_line(body.decode(errors="replace")))
    if len(body) > GZIP_BYTES_MAX:
        raise ScrapeFailed("the metrics page is too large")
    return MetricsPage(
        relayed_content_type(response.fields.get(b"content-type", b"").decode("latin-1")), body
    )


def _one_line(cause: str) -> str:
    return "".join(filter(str.isprintable, cause[:CAUSE_CHARS_MAX]))
