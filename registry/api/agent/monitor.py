"""`/v1/agent/{monitor,metrics/stream}`: live logs and metrics of this process.

A stream ends when the client disconnects, or after `?seconds=`, a parameter that Weft adds.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Annotated

import orjson
from structlog.typing import EventDict

from weft.answers import Json, Schema
from weft.answers.agent import Metrics
from weft.kernel.escape import printable
from weft.telemetry.log_feed import FEED

from ...acl.access import Access
from ...acl.caller import Caller
from ..http import parameters
from ..http.current_caller import is_still_allowed
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Text
from ..http.permission import AGENT_READ
from ..http.query import Query
from ..http.respond import JSON_TYPE, Reply
from ..http.route import diagnostic
from .metrics import metrics_document

LEVELS = {"trace": 0, "debug": 0, "info": 1, "warn": 2, "err": 3, "error": 3}
_RANKS = {"debug": 0, "info": 1, "warning": 2, "error": 3, "critical": 3}
_LEVEL_LABELS = {"warning": "WARN", "critical": "ERROR"}
_STANDARD_KEYS = ("timestamp", "level", "event")
SECONDS_MAX = 24 * 3600.0
WAIT_S = 1.0  # a stream checks its token and its deadline this often
METRICS_EVERY_S = 10.0  # Consul's interval


def _read_seconds(query: Query, name: str) -> float:
    text = query.text(name)
    try:
        seconds = float(text) if text else SECONDS_MAX
    except ValueError:
        seconds = -1.0
    if not 0 < seconds <= SECONDS_MAX:
        raise BadRequest(f"seconds {text[:20]!r}: must be above 0 and at most 86400")
    return seconds


ROUTES = Routes("agent")
_SECONDS = parameters.Parameter(
    "seconds", "Close the stream after this time, a day at most.", float, _read_seconds
)
_LEVEL = parameters.Parameter(
    "loglevel",
    "The lowest level, `info` by default.",
    Annotated[str, Schema(f"enum({','.join(LEVELS)})")],
    Query.text,
)
_AS_JSON = parameters.flag("logjson", "Write each line as JSON.")


@ROUTES.add(
    "GET /v1/agent/monitor",
    AGENT_READ,
    Annotated[Text | Json, "One line for each event."],
    _LEVEL,
    _AS_JSON,
    _SECONDS,
    diagnostic,
)
async def monitor(call: Call) -> Reply:
    """Stream this process's log.

    Lines below the process's own `--log-level` do not appear.
    """
    level = _LEVEL.of(call.query).lower() or "info"
    if level not in LEVELS:
        raise BadRequest(f"Unknown log level: {level[:20]}")
    if FEED.is_full:
        raise BadRequest("too many clients are streaming this log; retry later")
    as_json = _AS_JSON.of(call.query)
    kind = JSON_TYPE if as_json else "text/plain; charset=utf-8"
    lines = _stream_log_lines(call, _SECONDS.of(call.query), LEVELS[level], as_json)
    return Reply(200, content_type=kind, stream=lines)


@ROUTES.add(
    "GET /v1/agent/metrics/stream",
    AGENT_READ,
    Annotated[Metrics, "One line every ten seconds."],
    _SECONDS,
    diagnostic,
)
async def metrics_stream(call: Call) -> Reply:
    """Stream this process's metrics."""
    return Reply(200, content_type=JSON_TYPE, stream=_stream_metrics(call, _SECONDS.of(call.query)))


async def _stream_log_lines(call: Call, seconds: float, level: int, as_json: bool) -> AsyncIterator[bytes]:
    clock = call.parts.clock.monotonic
    ends = clock() + seconds
    lost = 0
    reads = _agent_read_check(call)
    with FEED.subscribe() as reader:
        while (left_s := ends - clock()) > 0 and await is_still_allowed(call, reads):
            events = await reader.next(min(WAIT_S, left_s))
            shown = [event for event in events if _RANKS.get(str(event.get("level")), 1) >= level]
            if reader.lost > lost:
                shown.append({"level": "warning", "event": "log lines dropped", "count": reader.lost - lost})
                lost = reader.lost
            if shown:
                yield b"".join(_format_line(event, as_json) for event in shown)


def _format_line(event: EventDict, as_json: bool) -> bytes:
    if as_json:
        named = {f"@{name}": event.get(name, "") for name in ("level", "timestamp")}
        rest = {key: value for key, value in event.items() if key not in _STANDARD_KEYS}
        document = named | {"@message": event.get("event", "")} | rest
        return orjson.dumps(document, default=str, option=orjson.OPT_NON_STR_KEYS) + b"\n"
    level = str(event.get("level", "info"))
    pairs = "".join(f" {key}={value}" for key, value in event.items() if key not in _STANDARD_KEYS)
    shown = f"[{_LEVEL_LABELS.get(level, level.upper())}]"
    text = f"{event.get('timestamp', '')} {shown:<7} {event.get('event', '')}"
    return printable(f"{text}:{pairs}".removesuffix(":")).encode() + b"\n"


async def _stream_metrics(call: Call, seconds: float) -> AsyncIterator[bytes]:
    clock = call.parts.clock.monotonic
    now = clock()
    ends = now + seconds
    due = now
    reads = _agent_read_check(call)
    while (now := clock()) < ends and await is_still_allowed(call, reads):
        if now >= due:
            due += METRICS_EVERY_S
            yield orjson.dumps(metrics_document(call)) + b"\n"
        await asyncio.sleep(max(0.0, min(WAIT_S, ends - now, due - now)))


def _agent_read_check(call: Call) -> Callable[[Caller], bool]:
    """Returns the permission check that the caller must keep passing during the stream."""
    name = call.parts.agent.node.name
    return lambda caller: caller.may.allows("agent", name, Access.READ)
