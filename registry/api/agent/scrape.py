"""Endpoints for a central Prometheus: the list of targets, and the metrics of each sidecar and application.

A sidecar's labels name its callers and upstreams, so all routes need `service:read` on every service.
Every service identity has that. No intention guards an application's metrics, so they need `agent:read` too.
"""

import asyncio
import zlib

from weft.kernel.pacing import collect_in_slices
from weft.protocol.scraping import PAGE_BYTES_MAX, SCRAPE_TIMEOUT_S, MetricsPage, ScrapeFailed, Source
from weft.telemetry.exposition import Format, negotiate

from ...acl.access import Access
from ...catalog.tables.services import Service, get_instance
from ...observe.scrape_targets import credential_keys, target_groups
from ...observe.scrapes import scrape_locally
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.respond import Reply

# An application writes the page, and the UI shares its origin.
_NO_SNIFFING = {"X-Content-Type-Options": "nosniff"}


async def list_targets(call: Call) -> Reply:
    """Lists servers, agents, sidecars, gateways and applications for Prometheus's `http_sd_configs`.

    With `via=server`, every target has the address of a server. A token that may not read the metrics of
    applications gets none of them, because their scrapes would fail.
    """
    _authorize(call)
    via = call.query.text("via") or "agent"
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


async def sidecar_metrics(call: Call) -> Reply:
    """Returns the metrics of the sidecar of `instance`, which runs on this machine or uses this server."""
    _authorize(call)
    return await _relay(call, Source.SIDECAR)


async def application_metrics(call: Call) -> Reply:
    """Returns the metrics that the sidecar of `instance` fetches from its application."""
    _authorize(call)
    call.caller.require_all("agent", "", Access.READ)
    return await _relay(call, Source.APPLICATION)


def _authorize(call: Call) -> None:
    call.caller.require_all("service", "", Access.READ)
    call.caller.require_all("node", "", Access.READ)


async def _relay(call: Call, source: Source) -> Reply:
    key = call.query.text("instance")
    form = negotiate(call.headers.get("Accept", ""))
    if (row := get_instance(call.parts.log.view(), key)) is None:
        raise NotFound("Unknown instance: pass ?instance=DATACENTER/NODE/ID, as listed by weft proxies")
    try:
        async with asyncio.timeout(SCRAPE_TIMEOUT_S):
            page = await _scrape(call, row, source, form)
        if "gzip" in call.headers.get("Accept-Encoding", "").lower():
            return Reply(200, page.gzip, page.form.value, _NO_SNIFFING | {"Content-Encoding": "gzip"})
        return Reply(200, await asyncio.to_thread(_gunzip, page.gzip), page.form.value, _NO_SNIFFING)
    except ScrapeFailed as error:
        cause = str(error)
    except TimeoutError:
        cause = f"no response within {SCRAPE_TIMEOUT_S:g} s"
    return Reply(503, f"Failed to scrape {source.name.lower()} {key}: {cause}; see weft proxies".encode())


async def _scrape(call: Call, row: Service, source: Source, form: Format) -> MetricsPage:
    for key in dict.fromkeys(credential_keys(row)):
        if call.parts.is_server and (stream := call.parts.server.tap_hub.find_stream(key)):
            return await stream.scraper.scrape(source, form)
        if row.node == call.parts.agent.node.name and (page := await scrape_locally(key, source, form)):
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
