"""After a deny: fails if an intention of a higher precedence still lets its caller in."""

import shlex
from collections.abc import Iterator, Sequence

import click

from weft.answers.intentions import Intention
from weft.kernel.errors import WeftError
from weft.protocol.peers import qualified, split_source
from weft.protocol.ports import ANY_PORT

from ..client.api import ApiClient

_Call = tuple[str, str]  # source and destination


def fail_if_outranked(api: ApiClient, source: str, destination: str, ports: Sequence[str]) -> None:
    """Raises ClickException. A deny for `*` is a default, to which other intentions are the exceptions."""
    name, _, group = split_source(source)
    if name == "*" or not (group or destination == "*"):
        return
    try:
        calls = sorted(_remaining_calls(api, source, destination.rpartition("/")[2], ports))
    except WeftError as error:
        raise click.ClickException(
            f"the deny is stored, but other intentions may outrank it: {error}; repeat it with --replace"
        ) from None
    if calls:
        caller = calls[0][0]
        services = ", ".join(service for other, service in calls if other == caller)
        raise click.ClickException(
            f"the deny is stored, but {caller} may still call {services}, because a more exact intention "
            f"outranks it; for each, run: weft intention create --deny --replace {shlex.quote(caller)} NAME"
        )


def _remaining_calls(api: ApiClient, source: str, destination: str, ports: Sequence[str]) -> Iterator[_Call]:
    for caller in _callers(api, source):
        rows: list[Intention] = api.get("/v1/connect/intentions/match", by="source", name=caller)[caller]
        deciding: dict[str, Intention] = {}
        for row in rows:  # highest precedence first
            deciding.setdefault(row["DestinationName"], row)
        for service, row in deciding.items():
            if destination in ("*", service) and _admits(row, ports):
                yield caller, service


def _callers(api: ApiClient, source: str) -> list[str]:
    name, _, group = split_source(source)
    if not group:
        return [source]
    entry = api.get(f"/v1/config/sameness-group/{group}")
    peers = [member.get("Peer", "") for member in entry.get("Members") or ()]
    return [qualified(name, peer) for peer in peers + [""] * bool(entry.get("IncludeLocal"))]


def _admits(row: Intention, ports: Sequence[str]) -> bool:
    """Whether the intention may allow a call to one of `ports`, or to any port if there are none."""
    closed = set[str]()
    for rule in row.get("Permissions") or ():
        port = rule.get("Port", ANY_PORT)
        if rule["Action"] == "allow":
            reached = {wanted for wanted in ports or [port] if port in (wanted, ANY_PORT)}
            if ANY_PORT not in closed and reached - closed:
                return True
        elif rule.keys() == {"Action", "Port"}:
            closed.add(port)
    return row["Action"] == "allow"
