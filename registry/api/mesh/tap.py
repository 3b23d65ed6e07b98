"""`/v1/mesh/tap/:service`: live requests, as the sidecars of a service see them. Weft's own, not Consul's."""

from collections.abc import AsyncIterator
from urllib.parse import urlencode

import orjson

from weft.kernel.aio import Tasks
from weft.protocol.tap_query import FIELDS, TapQuery, parse_tap

from ...acl.access import Access
from ...acl.caller import Caller
from ...observe.taps import Batch, TapHub
from ..http import can_read
from ..http.current_caller import is_still_allowed
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.respond import Reply
from .tap_mismatches import find_mismatches
from .tap_redaction import redact_request

LIMIT_MAX = 100_000
WAIT_S = 1.0  # a tap checks its token and its deadline this often
COUNT_TIMEOUT_S = 5.0  # how long a tap waits for all servers to answer before it reports the sidecar count
IDLE_S = 10.0  # an idle stream sends an empty line this often, as a keep-alive
CONTENT_TYPE = "application/x-ndjson"


async def tap(call: Call) -> Reply:
    """Streams the live requests of a service, one JSON object per line.

    The filters are `status`, `method`, `path`, `source`, `destination`, `direction` (`inbound` by default)
    and `failed`. The bounds are `rate`, `limit` and `seconds`.

    Requests are private to the service's owner, so the token needs service:write on the service, or
    operator:write. The stream names other services and nodes only if the token may read them.
    """
    service = call.require_name("Missing service name")
    _authorize(call.caller, service)
    parameters = {name: call.query.text(name) for name in FIELDS if call.query.flag(name)}
    query = urlencode({"direction": "inbound"} | parameters)
    tap_query = parse_tap(query)
    limit = _parse_limit(call.query.text("limit"))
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
