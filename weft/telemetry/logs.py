"""Structured logs on stderr: for people on a terminal, JSON lines otherwise. Secrets never appear."""

import logging
import re
import sys
from functools import partial
from typing import Any, TextIO

import orjson
import structlog
from structlog.processors import NAME_TO_LEVEL
from structlog.typing import EventDict, Processor, WrappedLogger

from ..kernel.escape import printable, printable_json
from ..kernel.tenant import TENANT
from . import journal, output
from .log_feed import FEED

REDACTED = "[redacted]"
_SECRET_KEY = re.compile(
    r"(^|_|-)(secret|token|password|authorization|cookie|credential|private_key|key_pem)($|_|-)", re.I
)
_USER_INFO = re.compile(r"://[^/?#\s]*@")  # of a URL; a user's name alone is often a token
_SECRET_TEXT = re.compile(
    r"((?:[?&]|\b)(?:(?:access_)?token|secret|password|api_?key)=)[^&\s'\"]+|(\bBearer )[^\s'\"]+|"
    r"(\bvalue:? )(?:'(?:\\.|[^'\\])*'?|\"(?:\\.|[^\"\\])*\"?)|"  # a header's value in a proxy's refusal
    r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)",
    re.I | re.S,
)
_add_time = structlog.processors.TimeStamper(fmt="iso", utc=True)


def configure(
    level: str = "info", stream: TextIO | None = None, style: str = "auto", *, has_tenants: bool = False
) -> None:
    """Sets up structlog, and the standard library's logging (aiohttp, asyncio, grpc) to match. Call it once,
    at start-up. `level` is debug, info, warning or error; `style` is auto, text or json. From then on, no
    write to standard output or error blocks. With `has_tenants`, each has its own output and level."""
    render = _renderer((stream or sys.stderr).isatty(), style)
    if journal.is_journal(stream or sys.stderr):
        render = partial(_render_for_journal, render)
    if stream is None:
        journal.mark_crashes()
        output.queue_standard_streams(partial(_dropped_notice, render))
    if has_tenants:
        sys.stdout, sys.stderr = output.ByTenant(sys.stdout), output.ByTenant(sys.stderr)
    out = stream or sys.stderr
    threshold = getattr(logging, level.upper())
    shared: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        _add_time,
    ]
    # Tracebacks are plain, because pretty ones print local variables, which may hold secrets.
    # Redaction comes after them, so that it covers tracebacks too.
    ending: list[Processor] = [structlog.processors.format_exc_info, redact, FEED, render]
    by_tenant: list[Processor] = [partial(_drop_below_level, threshold)] if has_tenants else []
    structlog.configure(
        processors=[*by_tenant, *shared, *ending],
        wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG if has_tenants else threshold),
        logger_factory=structlog.PrintLoggerFactory(out),
        cache_logger_on_first_use=stream is None,
    )
    handler = logging.StreamHandler(out)
    handler.addFilter(_filter_late_tls_write)
    strip = structlog.stdlib.ProcessorFormatter.remove_processors_meta
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[*shared, structlog.stdlib.add_logger_name], processors=[strip, *ending]
        )
    )
    logging.basicConfig(handlers=[handler], level=max(threshold, logging.WARNING), force=True)


def open_output(descriptor: int, name: str) -> TextIO:
    """Returns a stream for a tenant, which never blocks. It owns the descriptor, and `output.end` ends it."""
    render = partial(_render_for_journal, _renderer(False, "json"))
    return output.open_queued(descriptor, name, partial(_dropped_notice, render))


def _drop_below_level(threshold: int, _logger: WrappedLogger, method: str, event: EventDict) -> EventDict:
    tenant = TENANT.get()
    if NAME_TO_LEVEL[method] < (tenant.log_level if tenant else threshold):
        raise structlog.DropEvent
    return event


def _dropped_notice(render: Processor, count: int) -> str:
    event = {"count": count, "event": "log lines dropped", "level": "warning"}
    return str(render(None, "warning", _add_time(None, "warning", event)))


def _filter_late_tls_write(record: logging.LogRecord) -> bool:
    """Drops the harmless "fatal" error that uvloop logs when TLS writes to a socket that has just closed."""
    error = record.exc_info[1] if record.exc_info else None
    is_closed = isinstance(error, RuntimeError) and str(error).endswith("the handler is closed")
    return not (is_closed and record.getMessage().startswith("Fatal error on SSL protocol"))


def redact(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Hides fields with a secret's name, and secrets inside text, such as `?token=` or private keys."""
    for key, value in event.items():
        if _SECRET_KEY.search(key):
            event[key] = REDACTED
        elif isinstance(value, str):
            event[key] = without_secrets(value)
    return event


def without_secrets(text: str) -> str:
    return _SECRET_TEXT.sub(_redact_match, _USER_INFO.sub(f"://{REDACTED}@", text))


def _redact_match(match: re.Match[str]) -> str:
    return (match[1] or match[2] or match[3] or "") + REDACTED


def _renderer(is_terminal: bool, style: str) -> Processor:
    if style == "text" or (style == "auto" and is_terminal):
        render = structlog.dev.ConsoleRenderer(
            colors=is_terminal, exception_formatter=structlog.dev.plain_traceback
        )
        return lambda logger, method, event: render(logger, method, _escape_values(event))
    return structlog.processors.JSONRenderer(serializer=_to_json)


def _render_for_journal(render: Processor, logger: WrappedLogger, method: str, event: EventDict) -> str:
    return journal.with_priority(str(render(logger, method, event)), event["level"])


def _escape_values(event: EventDict) -> EventDict:
    """Escapes strings. The renderer shows all other values by their repr, which is safe."""
    return {
        key: printable(value, keeps_lines=key == "exception") if isinstance(value, str) else value
        for key, value in event.items()
    }


def _to_json(event: EventDict, **_: Any) -> str:
    return printable_json(orjson.dumps(event, default=str, option=orjson.OPT_NON_STR_KEYS))
