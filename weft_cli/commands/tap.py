"""`weft tap`: live requests of a service."""

import sys
import time
from typing import Any
from urllib.parse import urlencode

import click
import orjson

from weft.api_client.client import ApiClient
from weft.kernel.escape import printable_json

from ..client import name_completion
from ..client.api_options import api_options
from ..client.suggestions import warn_unknown_services
from ..options.basic import GroupedCommand, parse_seconds
from ..views.figures import pluralize
from ..views.output import say, takes_format

LIMIT = 100


@click.command(cls=GroupedCommand)
@click.argument("service", shell_complete=name_completion.complete_services)
@click.option(
    "--status", metavar="STATUS", help="Only these statuses, separated by commas: UNAVAILABLE, 503, 5xx."
)
@click.option("--path", metavar="PREFIX", help="Only paths that begin with PREFIX.")
@click.option("--method", metavar="METHOD", help="Only this HTTP or gRPC method.")
@click.option("--from", "source", metavar="SERVICE", help="Only calls from this service.")
@click.option("--to", "destination", metavar="SERVICE", help="With --outbound: only calls to this service.")
@click.option("--outbound", is_flag=True, help="Show calls from SERVICE instead of calls to it.")
@click.option("--failed", is_flag=True, help="Only failed or given-up requests, and gRPC errors.")
@click.option(
    "--grpc-message", is_flag=True, help="Show the message of each gRPC error. It may hold private data."
)
@click.option(
    "--limit",
    type=click.IntRange(1, 100_000),
    default=LIMIT,
    show_default=True,
    metavar="N",
    help="Stop after this many requests.",
)
@click.option(
    "--for",
    "duration",
    default="1m",
    show_default=True,
    metavar="DURATION",
    help="Stop after this time, 1h at most.",
)
@click.option("--rate", type=click.FloatRange(0, 1000, min_open=True), default=100.0, show_default=True,
              metavar="RATE", help="Maximum requests per second that each sidecar reports.")  # fmt: skip
@api_options
@takes_format
def command(
    api: ApiClient,
    service: str,
    status: str | None,
    path: str | None,
    method: str | None,
    source: str | None,
    destination: str | None,
    outbound: bool,
    failed: bool,
    grpc_message: bool,
    limit: int,
    duration: str,
    rate: float,
    form: str,
) -> None:
    """Show requests to SERVICE as they finish, from its sidecars on all servers.

    The output has all header names, but only the values of harmless headers. Sidecars do no extra work while
    no tap is open. The token needs service:write on SERVICE, or operator:write. The audit log records each
    tap.

      weft tap orders --status UNAVAILABLE --path /shop.Orders/ --from web --limit 100 --for 1m
    """
    from weft.protocol.tap_query import parse_tap

    query = {
        "status": status,
        "path": path,
        "method": method,
        "source": source,
        "destination": destination,
        "direction": "outbound" if outbound else "inbound",
        "failed": "true" if failed else None,
        "grpc_message": "true" if grpc_message else None,
        "rate": f"{rate:g}",
        "seconds": f"{parse_seconds(duration, '--for'):g}",
    }
    filters = {name: value for name, value in query.items() if value is not None}
    parse_tap(urlencode(filters))
    warn_unknown_services(api, service, source, destination)
    show = _Printer(service, form)
    for line in api.stream_lines(f"/v1/mesh/tap/{service}", {**filters, "limit": str(limit)}):
        if line.strip():
            show(orjson.loads(line))
    show.print_summary()


class _Printer:
    def __init__(self, service: str, form: str) -> None:
        self._service = service
        self._form = form
        self._count = 0
        self._lost = 0

    def __call__(self, event: dict[str, Any]) -> None:
        if about := event.get("tap"):
            self._print_status(about)
            return
        self._count += 1
        say(printable_json(orjson.dumps(event)) if self._form == "json" else _format_event(event))
        sys.stdout.flush()

    def _print_status(self, about: dict[str, Any]) -> None:
        if "sidecars" in about:
            count = about["sidecars"]
            what = f"{count} sidecar{'' if count == 1 else 's'} of {self._service}"
            say(f"tapping {what}" if count else f"no sidecar of {self._service} is connected", err=True)
        if "note" in about:
            say(f"note: {about['note']}", err=True)
        self._lost += about.get("lost", 0)

    def print_summary(self) -> None:
        lost = f", {self._lost} more were dropped (rate too high)" if self._lost else ""
        say(f"{pluralize(self._count, 'request', 'requests')}{lost}", err=True)


def _abnormal_outcome(event: dict[str, Any], grpc_status: str) -> str:
    outcome = event.get("outcome")
    if outcome == "given_up":
        return "given up"
    if outcome == "cancelled" and not grpc_status:
        return "cancelled"
    has_no_error = grpc_status in ("", "CANCELLED") and event.get("http_status", 0) < 500
    return "cut off" if outcome == "failed" and has_no_error else ""


def _format_event(event: dict[str, Any]) -> str:
    from weft.kernel.grpc_status import STATUSES

    when = float(event.get("time", 0.0))
    clock = time.strftime("%H:%M:%S", time.gmtime(when)) + f"{when % 1:.3f}"[1:]
    grpc = event.get("grpc_status")
    status = STATUSES[grpc] if isinstance(grpc, int) and 0 <= grpc < len(STATUSES) else ""
    words = (
        clock,
        f"{event.get('source', '?')} -> {event.get('destination', '?')}",
        f"{event.get('method', '')} {event.get('path', '')}",
        f"{event.get('http_status') or '-'}",
        status,
        _abnormal_outcome(event, status),
        f"{event.get('duration_ms', 0)}ms",
        f"({event['reason']})" if event.get("reason") else "",
        f"at {event.get('sidecar', '').rpartition('/')[2]}",
        printable_json(orjson.dumps(event["grpc_message"])) if "grpc_message" in event else "",
    )
    return "  ".join(filter(None, words))
