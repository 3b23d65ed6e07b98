"""Reports routes that lead nowhere, for `weft config write` and `weft doctor`."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

from weft.answers.config import DeadEnd
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft.protocol.dead_ends import NO_INTENTION, describe_dead_end

from ..client.suggestions import LOOKUP_TIMEOUT_S, did_you_mean
from ..views.output import say
from .finding import SHOWN_MAX, Finding, Step, format_names, limit_findings
from .remedies import Remedies

if TYPE_CHECKING:
    from weft.answers.catalog import Service

PATH = "/v1/mesh/dead-ends"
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
            rows: list[DeadEnd] = client.get(PATH, kind=kind, name=name) if kind in ROUTING_KINDS else []
            registered = client.get("/v1/catalog/services") if rows else ()
            for row in rows:
                hints = [
                    f"; try: weft {_allow_command(caller, row)}"
                    for caller in row["Callers"][:1]
                    if is_denied(row)
                ]
                warnings[_describe_with_hint(row, registered) + "".join(hints)] = None
    for warning in warnings:
        say(f"warning: {warning}", err=True)


def check_routes(rows: list[DeadEnd], registered: Iterable[str], remedies: Remedies) -> Iterator[Finding]:
    if not rows:
        yield Finding("ok", "each route leads to instances that its callers may call")
    results = (
        Finding(
            "problem" if row["FailsCalls"] else "note",
            _describe_with_hint(row, registered),
            _remedy(row, remedies),
        )
        for row in sorted(rows, key=lambda row: not row["FailsCalls"])
    )
    yield from limit_findings(results, remedies.run_weft("graph"))


def check_upstream_typos(services: Iterable[Service], registered: Iterable[str]) -> Iterator[Finding]:
    """Reports likely typos in upstream names as notes, not problems: a service may exist only as a route."""
    for proxy in (service.get("Proxy") or {} for service in services):
        for upstream in proxy.get("Upstreams") or ():
            name = upstream["DestinationName"]
            caller = proxy["DestinationServiceName"]
            if not upstream.get("DestinationPeer") and (near := did_you_mean(name, registered)):
                yield Finding("note", f"{caller} has the upstream {name}, which is not registered{near}")


def _remedy(row: DeadEnd, remedies: Remedies) -> tuple[Step, ...]:
    if is_denied(row):
        return tuple(
            remedies.run_as_operator(_allow_command(caller, row)) for caller in row["Callers"][:SHOWN_MAX]
        )
    return tuple(
        remedies.run_weft(f"explain {quote(caller)} {quote(row['Service'])}") for caller in row["Callers"][:1]
    )


def is_denied(row: DeadEnd) -> bool:
    return row["Problem"] == NO_INTENTION


def _allow_command(caller: str, row: DeadEnd) -> str:
    return f"intention create {quote(caller)} {quote(row['Target'])}"


def _describe_with_hint(row: DeadEnd, registered: Iterable[str]) -> str:
    callers = format_names(row["Callers"])
    text = describe_dead_end(
        row["Service"], row["Target"], row["Subset"], row["Problem"], callers, row.get("Port", "")
    )
    return text if is_denied(row) else text + did_you_mean(row["Target"], registered)
