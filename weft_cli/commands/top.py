"""`weft top`: a live table of the calls between services, worst first."""

import sys
import time
from collections.abc import Callable

import click

from weft.api_client.client import ApiClient, ApiError, TooOld
from weft.kernel.errors import WeftError

from ..client import name_completion
from ..client.api_options import api_options
from ..client.suggestions import warn_unknown_services
from ..views.figures import ShownGraph
from ..views.output import show_json, takes_format, warn_if_acl_filtered
from .graph import POLL_S, time_range_options

ORDERS = ("state", "requests", "errors", "given-up", "refused", "p99", "name")


@click.command()
@click.argument("service", default="", shell_complete=name_completion.complete_services)
@time_range_options
@click.option(
    "--sort", type=click.Choice(ORDERS), default="state", show_default=True, help="The order of rows."
)
@click.option("--services", "by_service", is_flag=True, help="Show one row for all calls to each service.")
@click.option("--once", is_flag=True, help="Print all rows once, as when the output is not a terminal.")
@takes_format
@api_options
def command(
    api: ApiClient, service: str, window: str, at: str, sort: str, by_service: bool, once: bool, form: str
) -> None:
    """Show a live table of the calls between services, worst first.

    With SERVICE, show only its calls, and its figures for each instance, route and gRPC method.

    The table refreshes every two seconds, until Ctrl-C. A row that is not ok names the rule behind its state.
    Open connections, TCP waits, bytes, retries, ejections and failed mirrors appear below their row.

    \b
    weft top
    weft top orders --sort p99
    weft top --services --once
    """
    from ..views.top import print_once

    span = {key: value for key, value in (("window", window), ("at", at)) if value}
    query = span | ({"service": service} if service else {}) | ({"edges": "false"} if by_service else {})

    def fetch() -> ShownGraph:
        response: ShownGraph = api.call("GET", "/v1/mesh/graph", query)
        if at and "Until" not in response:
            raise TooOld("--at")
        return _add_service_details(api, response, service, span) if service else response

    graph = fetch()
    if not any(row["Requests"] for row in graph["Services"]):
        warn_unknown_services(api, service)
    if form == "json":
        show_json(graph)
    elif once or at or not sys.stdout.isatty():
        print_once(graph | {"At": at} if at else graph, sort, by_service)
        warn_if_acl_filtered(is_empty=not graph["Services"])
    else:
        _watch(graph, fetch, sort, by_service)


def _add_service_details(api: ApiClient, graph: ShownGraph, name: str, span: dict[str, str]) -> ShownGraph:
    """Adds the service's instances, routes and methods to the graph, or a note if the registry refuses."""
    if not any(row["Name"] == name for row in graph["Services"]):  # ACLs may hide the service
        return graph
    try:
        return {**graph, "Service": api.call("GET", f"/v1/mesh/service/{name}", span)}
    except ApiError as refusal:
        note = f"Instances, routes and methods are missing: {refusal.text}."
        return graph | {"Notes": [*graph["Notes"], note]}


def _watch(graph: ShownGraph, fetch: Callable[[], ShownGraph], sort: str, by_service: bool) -> None:
    """Refreshes until Ctrl-C. It survives errors, because people often watch during an election."""
    from rich.live import Live

    from ..views.figures_table import Page
    from ..views.top import render_screen

    trouble = ""
    warn_if_acl_filtered(is_empty=not graph["Services"])
    with Live(auto_refresh=False, vertical_overflow="crop") as live:
        while True:
            page = Page.from_console(live.console)
            height = live.console.height - 1
            live.update(render_screen(graph, sort, by_service, height, page, trouble), refresh=True)
            time.sleep(POLL_S)
            try:
                graph = fetch()
                trouble = ""
            except WeftError as error:
                trouble = f"Refresh failed; showing old data: {error}"
