"""Endpoints for a central Prometheus: the list of targets, and the metrics of each sidecar and application.

A sidecar's labels name its callers and upstreams, so all routes need `service:read` on every service.
Every service identity has that. No intention guards an application's metrics, so they need `agent:read` too.
"""

import asyncio
import zlib
from typing import Annotated, Literal

from weft.answers.agent import ScrapeTarget
from weft.answers.marks import Media
from weft.kernel.pacing import collect_in_slices
from weft.protocol.scraping import (
    PAGE_BYTES_MAX,
    SCRAPE_TIMEOUT_S,
    MetricsPage,
    ScrapeFailed,
    Source,
    relayed_accept,
)

from ...acl.access import Access
from ...catalog.tables.services import Service, get_instance
from ...observe.scrape_targets import credential_keys, target_groups
from ...observe.scrapes import scrape_locally
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Rights, Status, Text
from ..http.permission import IN_HANDLER
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import diagnostic

# An application writes the page, and the UI shares its origin.
_NO_SNIFFING = {"X-Content-Type-Options": "nosniff"}
ROUTES = Routes("agent")
SERVER_ROUTES = Routes("agent")
_INSTANCE = parameters.text("instance", "`DATACENTER/NODE/ID`.", is_needed=True)
_VIA = parameters.Parameter(
    "via",
    "Which processes pass the sidecars' metrics on, the agents by default.",
    Literal["agent", "server"],
    Query.text,
)
_READS_ALL = Rights("`service:read` on all services, and `node:read` on all nodes")
_Page = Text | Annotated[bytes, Media("application/openmetrics-text")]


@SERVER_ROUTES.add(
    "GET /v1/mesh/scrape-targets",
    IN_HANDLER,
    Annotated[list[ScrapeTarget], "In the format of `http_sd_configs`."],
    _READS_ALL,
    _VIA,
    diagnostic,
)
async def list_targets(call: Call) -> Reply:
    """List targets for Prometheus.

    Applications are listed only for a token that may read their metrics.
    """
    _authorize(call)
    via = _VIA.of(call.query) or "agent"
    if via not in ("agent", "server"):
        raise BadRequest("Invalid via: must be agent or server")
    connected, _ = await call.parts.server.proxies.list_all()
    state = call.parts.log.view()
    host = call.headers.get("Host", "")
    applications = call.parts.server.scraped_applications.update(state, connected)
    if not call.caller.may.allows_all("agent", Access.READ):
        applications = frozenset()
    groups = target_groups(state, connected, host, applications, use_agents=via == "agent")
    return call.json(await collect_in_slices(groups))


@ROUTES.add(
    "GET /v1/agent/metrics/sidecar",
    IN_HANDLER,
    Annotated[_Page, "In the format that `Accept` asks for."],
    Status(503, Annotated[Text, "The sidecar gives no metrics."]),
    NOT_FOUND,
    _READS_ALL,
    _INSTANCE,
    diagnostic,
)
async def sidecar_metrics(call: Call) -> Reply:
    """Read a sidecar's metrics."""
    _authorize(call)
    return await _relay(call, Source.SIDECAR)


@ROUTES.add(
    "GET /v1/agent/metrics/application",
    IN_HANDLER,
    Annotated[_Page, "In the format that the application has chosen."],
    Status(503, Annotated[Text, "The sidecar or the application gives no metrics."]),
    NOT_FOUND,
    Rights("`service:read` on all services, and `node:read` and `agent:read` on all nodes"),
    _INSTANCE,
    diagnostic,
)
async def application_metrics(call: Call) -> Reply:
    """Read an application's metrics.

    Its sidecar fetches them from `--metrics-path`.
    """
    _authorize(call)
    call.caller.require_all("agent", "", Access.READ)
    return await _relay(call, Source.APPLICATION)


def _authorize(call: Call) -> None:
    call.caller.require_all("service", "", Access.READ)
    call.caller.require_all("node", "", Access.READ)


async def _relay(call: Call, source: Source) -> Reply:
    key = _INSTANCE.of(call.query)
    accept = relayed_accept(call.headers.get("Accept", ""))
    if (row := get_instance(call.parts.log.view(), key)) is None:
        raise NotFound("Unknown instance: pass ?instance=DATACENTER/NODE/ID, as listed by weft proxies")
    try:
        async with asyncio.timeout(SCRAPE_TIMEOUT_S):
            page = await _scrape(call, row, source, accept)
        if "gzip" in call.headers.get("Accept-Encoding", "").lower():
            return Reply(200, page.gzip, page.content_type, _NO_SNIFFING | {"Content-Encoding": "gzip"})
        return Reply(200, await asyncio.to_thread(_gunzip, page.gzip), page.content_type, _NO_SNIFFING)
    except ScrapeFailed as error:
        cause = str(error)
    except TimeoutError:
        cause = f"no response within {SCRAPE_TIMEOUT_S:g} s"
    return Reply(503, f"Failed to scrape {source.name.lower()} {key}: {cause}; see weft proxies".encode())


async def _scrape(call: Call, row: Service, source: Source, accept: str) -> MetricsPage:
    for key in dict.fromkeys(credential_keys(row)):
        if call.parts.is_server and (stream := call.parts.server.tap_hub.find_stream(key)):
            return await stream.scraper.scrape(source, accept)
        if row.node == call.parts.agent.node.name and (page := await scrape_locally(key, source, accept)):
            return page
    raise ScrapeFailed("the sidecar is not connected to this agent or server")


def _gunzip(page: bytes) -> bytes:
    unpacker = zlib.decompressobj(16 + zlib.MAX_WBITS)
    try:
        text = unpacker.decompress(page, PAGE_BYTES_MAX)
    except zlib.error:
        raise ScrapeFailed("the metrics page is corrupt") from None
    if not unpacker.eof:
        raise ScrapeFailed("the metrics page is too large or truncated")
    return text
