"""The findings of `weft doctor` on routes that lead nowhere, and on typos in upstreams."""

from collections.abc import Iterable, Iterator
from shlex import quote
from typing import TYPE_CHECKING

from weft.answers.config import DeadEnd
from weft_cli.client.dead_ends import allow_command, describe_with_hint, is_denied
from weft_cli.client.suggestions import did_you_mean

from .finding import SHOWN_MAX, DoctorFinding, Step, limit_findings
from .remedies import Remedies

if TYPE_CHECKING:
    from weft.answers.catalog import Service


def check_routes(
    rows: list[DeadEnd], registered: Iterable[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    if not rows:
        yield DoctorFinding("ok", "each route leads to instances that its callers may call")
    results = (
        DoctorFinding(
            "problem" if row["FailsCalls"] else "note",
            describe_with_hint(row, registered),
            _remedy(row, remedies),
        )
        for row in sorted(rows, key=lambda row: not row["FailsCalls"])
    )
    yield from limit_findings(results, remedies.run_weft("graph"))


def check_upstream_typos(services: Iterable[Service], registered: Iterable[str]) -> Iterator[DoctorFinding]:
    """Reports likely typos in upstream names as notes, not problems: a service may exist only as a route."""
    for proxy in (service.get("Proxy") or {} for service in services):
        for upstream in proxy.get("Upstreams") or ():
            name = upstream["DestinationName"]
            caller = proxy["DestinationServiceName"]
            if not upstream.get("DestinationPeer") and (near := did_you_mean(name, registered)):
                yield DoctorFinding(
                    "note", f"{caller} has the upstream {name}, which is not registered{near}"
                )


def _remedy(row: DeadEnd, remedies: Remedies) -> tuple[Step, ...]:
    if is_denied(row):
        return tuple(
            remedies.run_as_operator(allow_command(caller, row)) for caller in row["Callers"][:SHOWN_MAX]
        )
    return tuple(
        remedies.run_weft(f"explain {quote(caller)} {quote(row['Service'])}") for caller in row["Callers"][:1]
    )
