"""`/v1/mesh/tap/:service`: live requests, as the sidecars of a service see them. Weft's own, not Consul's."""

from collections.abc import AsyncIterator, Iterator
from typing import Annotated
from urllib.parse import urlencode

import orjson

from weft.answers import Schema
from weft.answers.marks import Media
from weft.kernel.aio import Tasks
from weft.protocol.peers import split_qualified
from weft.protocol.tap_query import TapFilter, TapQuery, parse_tap

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import Caller
from ...acl.secrets import HIDDEN
from ...catalog.imported import read_qualified
from ...catalog.state import State
from ...changes.scope import chain_of
from ...measurements.graph import service_and_subset
from ...observe.taps import Batch, TapHub
from ..http import can_read, parameters
from ..http.current_caller import is_still_allowed
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Rights, Sees
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import returns_secrets
from .common_parameters import SERVICE

LIMIT_MAX = 100_000
WAIT_S = 1.0  # a tap checks its token and its deadline this often
COUNT_TIMEOUT_S = 5.0  # how long a tap waits for all servers to answer before it reports the sidecar count
IDLE_S = 10.0  # an idle stream sends an empty line this often, as a keep-alive
CONTENT_TYPE = "application/x-ndjson"

ROUTES = Routes("traffic")
_FOR_SIDECARS = (  # `parse_tap` reads their texts, here and in each sidecar
    parameters.text("status", "Only these statuses, such as `UNAVAILABLE,404,5xx`."),
    parameters.text("method", "Only this HTTP or gRPC method."),
    parameters.text("path", "Only paths with this prefix."),
    parameters.text("source", "Only calls from this service."),
    parameters.text("destination", "Only calls to this service."),
    Parameter(
        "direction",
        "The side of the sidecar, `inbound` by default.",
        Annotated[str, Schema("enum(inbound,outbound)")],
        Query.text,
    ),
    Parameter("failed", "Only calls that failed or were given up.", bool, Query.text),
    Parameter(
        "grpc_message", "Adds the message of each gRPC error, which may hold private data.", bool, Query.text
    ),
    Parameter("rate", "The most requests a second, 100 by default and 1,000 at most.", float, Query.text),
    Parameter("seconds", "Stop after this time, 60 by default and 3,600 at most.", float, Query.text),
)
_LIMIT = Parameter("limit", f"Stop after this many requests, {LIMIT_MAX:,} at most.", int, Query.text)
_Lines = Annotated[
    bytes,
    Media(CONTENT_TYPE),
    "JSON lines, and empty lines as keep-alives. Lines with the key `tap` describe the tap itself.",
]

_SIDES = {"source": ("peer",), "destination": ("authority", "route")}
"""For each end of a call, the other fields that would identify it."""


@ROUTES.add(
    "GET /v1/mesh/tap/{service}",
    IN_HANDLER,
    _Lines,
    Rights("`service:write` on the service, or `operator:write`"),
    Sees("the names of other services and nodes with `service:read` and `node:read`"),
    SERVICE,
    *_FOR_SIDECARS,
    _LIMIT,
    returns_secrets,
)
async def tap(call: Call) -> Reply:
    """Stream a service's live requests.

    A sidecar also serves up to 16 taps at `/tap` on its admin port, with the same filters.
    """
    service = call.require_name("Missing service name")
    _authorize(call.caller, service)  # requests are private to the service's owner
    given = {each.name: each.of(call.query) for each in _FOR_SIDECARS if each.is_in(call.query)}
    query = urlencode({"direction": "inbound"} | given)
    tap_query = parse_tap(query)
    limit = _parse_limit(_LIMIT.of(call.query))
    for name in filter(None, (tap_query.filter.source, tap_query.filter.destination)):
        if not can_read.mesh_service(call.caller.may, name):  # the filter could reveal a hidden name
            raise call.caller.denied_error("service:read", name)
    tap_hub = call.parts.server.tap_hub
    tap_hub.check_capacity()
    stream = _stream(call, tap_hub, service, query, tap_query, limit)
    return Reply(200, content_type=CONTENT_TYPE, stream=stream)


def _authorize(caller: Caller, service: str) -> None:
    if not _may_tap(service, caller):
        caller.require("service", service, Access.WRITE)


def _parse_limit(text: str) -> int:
    if not text:
        return LIMIT_MAX
    if not (text.isascii() and text.isdigit() and 0 < int(text[:8]) <= LIMIT_MAX):
        raise BadRequest(f"limit {text[:20]!r}: must be from 1 to {LIMIT_MAX}")
    return int(text)


async def _stream(
    call: Call, tap_hub: TapHub, service: str, query: str, tap_query: TapQuery, limit: int
) -> AsyncIterator[bytes]:
    clock = call.parts.clock.monotonic
    ends = clock() + tap_query.seconds
    tasks = Tasks()
    reader_may = call.caller.may

    def may(caller: Caller) -> bool:
        nonlocal reader_may
        reader_may = caller.may
        return _may_tap(service, caller)

    try:
        with tap_hub.tap_local(service, query) as reader:
            tap_hub.tap_remote(reader, tasks)
            for mismatch in find_mismatches(call.parts.log.view(), reader_may, service, tap_query.filter):
                reader.add_note(mismatch)
            sidecars = -1
            spoke_at = clock()
            counted_at = spoke_at + COUNT_TIMEOUT_S
            while limit > 0 and (clock() < ends or sidecars < 0):  # always report the count of sidecars
                batch = await reader.next(min(WAIT_S, max(0.0, ends - clock())))
                if not await is_still_allowed(call, may):  # the token may have changed during the wait
                    return
                if reader.silent and not batch.requests and clock() < min(counted_at, ends):
                    batch.sidecars = sidecars  # keep the old count until all servers have answered
                batch.requests = [redact_request(request, reader_may) for request in batch.requests]
                chunk, limit = _encode_batch(batch, sidecars, limit)
                sidecars = batch.sidecars
                if chunk or clock() - spoke_at > IDLE_S:
                    spoke_at = clock()
                    yield chunk or b"\n"
    finally:
        await tasks.close()


def _encode_batch(batch: Batch, sidecars: int, limit: int) -> tuple[bytes, int]:
    """Returns the lines to send and the remaining limit. Status lines have the key `tap`."""
    notices: list[dict[str, dict[str, object]]] = [{"tap": {"note": note}} for note in batch.notes]
    if batch.sidecars != sidecars:
        notices.append({"tap": {"sidecars": batch.sidecars}})
    if batch.lost:
        notices.append({"tap": {"lost": batch.lost}})
    lines = [*map(orjson.dumps, notices), *batch.requests[:limit]]
    return b"".join([line + b"\n" for line in lines]), limit - len(batch.requests[:limit])


def _may_tap(service: str, caller: Caller) -> bool:
    allows = caller.may.allows
    return allows("operator", "", Access.WRITE) or allows("service", service, Access.WRITE)


def find_mismatches(state: State, may: Authorizer, service: str, wanted: TapFilter) -> Iterator[str]:
    """Yields a sentence for each part of the filter that no request of `service` can meet.

    Without them, the reader would take silence for health.
    """
    if wanted.path_prefix and not wanted.path_prefix.startswith(("/", "*")):
        yield "no request can match, because a path begins with a slash"
    if "?" in wanted.path_prefix:
        yield "no request can match, because a tap does not see the query of a path"
    if wanted.direction == "outbound":
        if wanted.source not in ("", service):
            yield f"no request can match, because the caller of an outbound request is {service} itself"
        return
    is_our_name = wanted.source[:1].isalnum() and not split_qualified(wanted.source)[1]
    if is_our_name and not read_qualified(state, wanted.source).rows:
        yield f"no service named {wanted.source} is registered, so it makes no requests"
    if (
        wanted.path_prefix
        and can_read.service_name(may, service)
        and chain_of(state, service).protocol == "tcp"
    ):
        yield f"the protocol of {service} is tcp, and a TCP connection has no path to match"


def redact_request(request: bytes, may: Authorizer) -> bytes:
    """Hides the services and nodes that a token may not read in a tapped request."""
    if may.allows_all("service", Access.READ) and may.allows_all("node", Access.READ):
        return request
    fields = orjson.loads(request)
    hidden = [
        name for side in _SIDES if not _may_read(may, fields.get(side)) for name in (side, *_SIDES[side])
    ]
    if not _may_read(may, service_and_subset(str(fields.get("target", "")))[0]):
        hidden += ["target", "instance"]
    hidden += [
        key for key in ("instance", "sidecar") if not can_read.instance_key(may, str(fields.get(key, "")))
    ]
    if fields.get("reason") and any(map(fields.get, hidden)):  # a sidecar's message may name them
        hidden.append("grpc_message")
    return orjson.dumps(fields | {name: HIDDEN for name in hidden if fields.get(name)})


def _may_read(may: Authorizer, service: object) -> bool:
    """Whether the token may see this service name. An empty name (an unknown caller) needs no right."""
    return not service or can_read.mesh_service(may, str(service))
