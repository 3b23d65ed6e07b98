"""`weft top`: a live table of the calls between services, worst first."""

import sys
import time
from collections.abc import Callable
from typing import Any

import click

from ..kernel.errors import WeftError
from .api_client import ApiClient, takes_address
from .graph import LOOK_S, span_options
from .near_names import warn_of_unknown
from .output import show_json, takes_format, tell_hidden

ORDERS = ("state", "requests", "errors", "refused", "p99", "name")


@click.command()
@click.argument("service", default="")
@span_options
@click.option(
    "--sort", type=click.Choice(ORDERS), default="state", show_default=True, help="The order of rows."
)
@click.option("--services", "by_service", is_flag=True, help="Show one row for all calls to each service.")
@click.option("--once", is_flag=True, help="Print all rows once, as when the output is no terminal.")
@takes_format
@takes_address
def command(
    api: ApiClient, service: str, window: str, at: str, sort: str, by_service: bool, once: bool, form: str
) -> None:
    """Show a live table of the calls between services, worst first. With SERVICE, show only its calls.

    The table refreshes every two seconds, until Ctrl-C. A row that is not ok names the rule behind its state.

    \b
    weft top
    weft top orders --sort p99
    weft top --services --once
    """
    from .top_view import print_once

    query = {"window": window, "at": at, "service": service, "edges": "false" if by_service else ""}

    def look() -> dict[str, Any]:
        found: dict[str, Any] = api.call(
            "GET", "/v1/mesh/graph", {key: it for key, it in query.items() if it}
        )
        if "Notes" not in found:
            raise click.ClickException(
                "the leader is too old for this command; upgrade it, or use weft graph"
            )
        return found

    graph = look()
    if not any(it["Requests"] for it in graph["Services"]):
        warn_of_unknown(api, service)
    if form == "json":
        show_json(graph)
    elif once or at or not sys.stdout.isatty():
        print_once(graph | ({"At": at} if at else {}), sort, by_service)
        tell_hidden(is_empty=not graph["Services"])
    else:
        _watch(graph, look, sort, by_service)


def _watch(graph: dict[str, Any], look: Callable[[], dict[str, Any]], sort: str, by_service: bool) -> None:
    """Until it is interrupted. It outlives an election, which is when people watch."""
    from rich.live import Live

    from .top_view import screen

    trouble = ""
    tell_hidden(is_empty=not graph["Services"])
    with Live(auto_refresh=False, vertical_overflow="crop") as live:
        while True:
            live.update(screen(graph, sort, by_service, live.console.height - 1, trouble), refresh=True)
            time.sleep(LOOK_S)
            try:
                graph, trouble = look(), ""
            except WeftError as error:
                trouble = f"These figures are old: {error}"
