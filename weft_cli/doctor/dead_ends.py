"""Reports routes that lead nowhere, for `weft config write` and `weft doctor`."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from shlex import quote
from typing import Any

from weft.kernel.dead_ends import NO_INTENTION, dead_end_sentence
from weft.kernel.errors import WeftError

from ..client.api import ApiClient
from ..client.near_names import PATIENCE_S, hint
from ..views.output import say
from .finding import SHOWN_MAX, Finding, Step, bounded, listed
from .remedies import Remedies

PATH = "/v1/mesh/dead-ends"
ROUTING_KINDS = frozenset(
    ("service-router", "service-splitter", "service-resolver", "ingress-gateway", "api-gateway", "http-route",
     "tcp-route", "service-defaults")
)  # fmt: skip
Row = Mapping[str, Any]


def warn_of_dead_ends(api: ApiClient, entries: Iterable[tuple[str, str]]) -> None:
    """Warns of routes that lead nowhere in the given config entries, which are (kind, name) pairs. Ignores
    API errors, because older servers lack the endpoint."""
    client, warnings = api.anew(PATIENCE_S), dict[str, None]()
    with suppress(WeftError):
        for kind, name in entries:
            rows = client.get(PATH, kind=kind, name=name) if kind in ROUTING_KINDS else ()
            registered = client.get("/v1/catalog/services") if rows else ()
            for row in rows:
                mends = [f"; try: weft {_allowing(it, row)}" for it in row["Callers"][:1] if _is_denied(row)]
                warnings[_sentence(row, registered) + "".join(mends)] = None
    for warning in warnings:
        say(f"warning: {warning}", err=True)


def findings(rows: list[Row], registered: Iterable[str], remedies: Remedies) -> Iterator[Finding]:
    if not rows:
        yield Finding("ok", "each route leads to instances that its callers may call")
    results = (
        Finding(
            "problem" if row["FailsCalls"] else "note", _sentence(row, registered), _remedy(row, remedies)
        )
        for row in sorted(rows, key=lambda it: not it["FailsCalls"])
    )
    yield from bounded(results, remedies.reader("graph"))


def misspelt(services: Iterable[Row], registered: Iterable[str]) -> Iterator[Finding]:
    """Reports likely typos in upstream names as notes, not problems: a service may exist only as a route."""
    for proxy in (it.get("Proxy") or {} for it in services):
        for upstream in proxy.get("Upstreams") or ():
            name, caller = upstream["DestinationName"], proxy["DestinationServiceName"]
            if not upstream.get("DestinationPeer") and (near := hint(name, registered)):
                yield Finding("note", f"{caller} has the upstream {name}, which is not registered{near}")


def _remedy(row: Row, remedies: Remedies) -> tuple[Step, ...]:
    if _is_denied(row):
        return tuple(remedies.operator(_allowing(it, row)) for it in row["Callers"][:SHOWN_MAX])
    return tuple(remedies.reader(f"explain {quote(it)} {quote(row['Service'])}") for it in row["Callers"][:1])


def _is_denied(row: Row) -> bool:
    return bool(row["Problem"] == NO_INTENTION)


def _allowing(caller: str, row: Row) -> str:
    return f"intention create {quote(caller)} {quote(row['Target'])}"


def _sentence(row: Row, registered: Iterable[str]) -> str:
    text = dead_end_sentence(
        row["Service"],
        row["Target"],
        row["Subset"],
        row["Problem"],
        listed(row["Callers"]),
        row.get("Port", ""),
    )
    return text if _is_denied(row) else text + hint(row["Target"], registered)
