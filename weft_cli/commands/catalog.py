"""`weft catalog`: lists registered services, nodes and instances."""

from typing import TYPE_CHECKING, Any

import click

from weft.answers.traffic import InstanceTraffic, ServiceTraffic
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.addresses import join_host_port
from weft.kernel.clock import utc_now
from weft.kernel.durations import format_duration
from weft.kernel.errors import WeftError
from weft.protocol.dead_ends import describe_unserved
from weft.protocol.peers import split_qualified

from ..client import name_completion
from ..client.api_options import api_options
from ..views.failing_checks import failure_lines, last_passed, with_latest_output
from ..views.figures import failure_rate, format_percent
from ..views.output import say, show, takes_format

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, Node, ServiceEntry
    from weft.answers.config import UnroutedInstance

STATS_TIMEOUT_S = 1.0
_takes_peer = click.option("--peer", default="", metavar="NAME", help="List what this peer exports to us.")


@click.group()
def command() -> None:
    """List services, nodes and instances."""


@command.command()
@api_options
@takes_format
@_takes_peer
def services(api: ApiClient, form: str, peer: str) -> None:
    """List service names and their tags."""
    response: dict[str, list[str]] = _get(api, "/v1/catalog/services", peer)
    rows = [(name, ",".join(tags)) for name, tags in sorted(response.items())]
    show(form, response, ("Service", "Tags"), rows, _empty_message("services", peer))


@command.command()
@api_options
@takes_format
@_takes_peer
def nodes(api: ApiClient, form: str, peer: str) -> None:
    """List nodes and their addresses."""
    response: list[Node] = _get(api, "/v1/catalog/nodes", peer)
    rows = [(row["Node"], row["ID"][:8], row["Address"], row["Datacenter"]) for row in response]
    show(form, response, ("Node", "ID", "Address", "DC"), rows, _empty_message("nodes", peer))


@command.command()
@api_options
@takes_format
def datacenters(api: ApiClient, form: str) -> None:
    """List the datacenters that the registry knows."""
    response: list[str] = api.get("/v1/catalog/datacenters")
    show(form, response, ("Datacenter",), [(name,) for name in response])


@command.command()
@click.argument("service", shell_complete=name_completion.complete_services)
@api_options
@takes_format
def instances(api: ApiClient, form: str, service: str) -> None:
    """List the instances of SERVICE with address and health. orders@west is a service of the peer west.

    If an instance fails calls, callers have ejected it, or no route leads to it, the column Calls says so.
    """
    response: list[ServiceEntry] = api.get(f"/v1/health/service/{service}")
    peer = ""
    if not response and "@" in service:  # a local service outside the mesh may have @ in its name
        service, peer = split_qualified(service)
        response = _get(api, f"/v1/health/service/{service}", peer)
    columns = ["Instance", "Node", "Address", "Status", "Checks"]
    rows = [_instance_row(row) for row in response]
    troubles = _call_problems(api, service) if rows and form == "text" and not peer else {}
    passing = {row[:2] for row in rows if row[3] != "critical"}
    unrouted = _unrouted(api, service) if passing and form == "text" and not peer else []
    for row in unrouted:
        if row["Reason"] and (key := (row["ID"], row["Node"])) in passing:
            troubles[key] = f"none: {row['Reason']}"
    if any(row[:2] in troubles for row in rows):
        columns.append("Calls")
        rows = [(*row, troubles.get(row[:2], "")) for row in rows]
    show(form, response, columns, rows, _empty_message(f"instances of {service}", peer))
    if form == "text" and not peer:
        own = _agent_checks(api, response)
        for line in failure_lines(with_latest_output(response, own), last_passed(own), utc_now()):
            say(line)
    if places := next((row["Unserved"] for row in unrouted if row["Unserved"]), None):
        say(f"warning: {describe_unserved(service, places)}", err=True)


def _get(api: ApiClient, path: str, peer: str) -> Any:
    response = api.get(path, peer=peer) if peer else api.get(path)
    age = api.response_headers.get("X-Weft-Peer-Age", "")
    if age.isdecimal() and (age_ms := int(age)):
        age = format_duration(max(1, age_ms // 1000))
        say(f"the link to {peer} is down, and this list is {age} old; see: weft peering status", err=True)
    return response


def _empty_message(what: str, peer: str) -> str:
    return f"no {what} imported from {peer}; see: weft peering status" if peer else f"no {what}"


def _agent_checks(api: ApiClient, response: list[ServiceEntry]) -> dict[str, HealthCheck]:
    """Fetches the agent's checks, because only the agent knows their last pass and newest output. Returns {}
    if all checks in `response` pass, or if the agent refuses."""
    if all(check["Status"] == "passing" for row in response for check in row["Checks"]):
        return {}
    try:
        checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
    except ApiError:
        return {}
    return checks


def _call_problems(api: ApiClient, service: str) -> dict[tuple[str, ...], str]:
    """Maps (instance, node) to a text on the instance's failed calls and its state at callers, if any.

    Returns {} if the request fails, so that instances can be listed without a leader.
    """
    try:
        measured: ServiceTraffic = api.fresh_copy(STATS_TIMEOUT_S).get(f"/v1/mesh/service/{service}")
    except WeftError as error:
        if not (isinstance(error, ApiError) and error.status == 403):  # a missing right needs no warning
            say("failed calls and ejections are not shown: the leader does not answer", err=True)
        return {}
    return {
        (instance["ID"], instance["Node"]): text
        for instance in measured["Instances"]
        if (text := _describe_problem(instance))
    }


def _unrouted(api: ApiClient, service: str) -> list[UnroutedInstance]:
    """Returns [] if the request fails, as at a server of 0.6.0."""
    try:
        rows: list[UnroutedInstance] = api.fresh_copy(STATS_TIMEOUT_S).get(f"/v1/mesh/unrouted/{service}")
    except WeftError:
        return []
    return rows


def _describe_problem(instance: InstanceTraffic) -> str:
    words = []
    if instance["State"] in ("failing", "degraded"):
        part = failure_rate(instance)
        words += [f"{format_percent(part)} fail"] if part else ["hang"] if instance["Waiting"] else []
    return ", ".join([*words, *(state.replace("_", " ") for state in instance["CallerStates"])])


def _instance_row(row: ServiceEntry) -> tuple[str, ...]:
    on = row["Node"]
    of = row["Service"]
    checks = row["Checks"]
    failing = [check["CheckID"] for check in checks if check["Status"] != "passing"]
    worst = next(
        (status for status in ("critical", "warning") if any(check["Status"] == status for check in checks)),
        "passing",
    )
    text = ", ".join(failing) if failing else f"{len(checks)} passing"
    ports = "".join(f" {port['Name']}={port['Port']}" for port in of.get("Ports") or ())
    address = join_host_port(of["Address"] or on["Address"], of["Port"]) + ports
    return of["ID"], on["Node"], address, worst, text
