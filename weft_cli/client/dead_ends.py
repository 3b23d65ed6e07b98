"""Describes "dead ends": routes whose target has no instance or denies its callers.

It warns of them after `weft config write`.
"""

from collections.abc import Iterable
from contextlib import suppress
from shlex import quote

from weft.answers.config import DeadEnd
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft.protocol.dead_ends import NO_INTENTION, describe_dead_end

from ..views.output import say
from .suggestions import LOOKUP_TIMEOUT_S, did_you_mean
from .wording import format_names

DEAD_ENDS_PATH = "/v1/mesh/dead-ends"
ROUTING_KINDS = frozenset(
    ("service-router", "service-splitter", "service-resolver", "ingress-gateway", "api-gateway", "http-route",
     "tcp-route", "service-defaults")
)  # fmt: skip


def warn_of_dead_ends(api: ApiClient, entries: Iterable[tuple[str, str]]) -> None:
    """Warns of routes that lead nowhere in the given config entries, which are (kind, name) pairs. Ignores
    API errors, because the entries are written by then."""
    client = api.fresh_copy(LOOKUP_TIMEOUT_S)
    warnings = dict[str, None]()
    with suppress(WeftError):
        for kind, name in entries:
            rows: list[DeadEnd] = (
                client.get(DEAD_ENDS_PATH, kind=kind, name=name) if kind in ROUTING_KINDS else []
            )
            registered = client.get("/v1/catalog/services") if rows else ()
            for row in rows:
                hints = [
                    f"; try: weft {allow_command(caller, row)}"
                    for caller in row["Callers"][:1]
                    if is_denied(row)
                ]
                warnings[describe_with_hint(row, registered) + "".join(hints)] = None
    for warning in warnings:
        say(f"warning: {warning}", err=True)


def is_denied(row: DeadEnd) -> bool:
    return row["Problem"] == NO_INTENTION


def allow_command(caller: str, row: DeadEnd) -> str:
    return f"intention create {quote(caller)} {quote(row['Target'])}"


def describe_with_hint(row: DeadEnd, registered: Iterable[str]) -> str:
    callers = format_names(row["Callers"])
    text = describe_dead_end(
        row["Service"], row["Target"], row["Subset"], row["Problem"], callers, row.get("Port", "")
    )
    return text if is_denied(row) else text + did_you_mean(row["Target"], registered)
