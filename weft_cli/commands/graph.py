"""`weft graph`: shows the calls between services with rates, errors and latency."""

import time
from collections.abc import Callable
from typing import Any

import click

from weft.answers.traffic import Picture
from weft.api_client.client import ApiClient, TooOld
from weft.kernel.clock import utc_now
from weft.kernel.durations import InvalidDuration

from ..client import name_completion
from ..client.api_options import api_options
from ..client.suggestions import warn_unknown_services
from ..options.times import to_rfc3339
from ..views.figures import ShownGraph
from ..views.output import format_option, say, show_json, show_text, warn_if_acl_filtered

POLL_S = 2.0  # the refresh interval of --watch


def time_range_options(function: Callable[..., None]) -> Callable[..., None]:
    window = click.option(
        "--window",
        default="",
        metavar="DURATION",
        help="The time span to show, 1s to 1h.  [default: 30s; with --at, 10s]",
    )
    at = click.option(
        "--at",
        default="",
        metavar="TIME",
        callback=_parse_at,
        help="End the span at this time of the last hour: -5m, 18:25 (local time), 17:25Z or RFC 3339.",
    )
    return window(at(function))


def _parse_at(_context: click.Context, _option: click.Parameter, text: str) -> str:
    try:
        return to_rfc3339(text, utc_now().astimezone())
    except InvalidDuration, ValueError:
        raise click.ClickException(f"--at {text[:40]!r}: use -5m, 18:25 or 2026-03-01T17:25:00Z") from None


@click.command()
@click.argument("service", default="", shell_complete=name_completion.complete_services)
@time_range_options
@click.option("--watch", is_flag=True, help="Redraw every two seconds, until Ctrl-C.")
@format_option(
    "text",
    "json",
    "dot",
    "svg",
    what="dot is the input format of Graphviz. svg is the picture of the web UI.",
)
@api_options
def command(api: ApiClient, service: str, window: str, at: str, watch: bool, form: str) -> None:
    """Show the calls between services, as measured by the sidecars. With SERVICE, show only its calls.

    Each line under a caller is a destination. It shows requests per second, the shares of errors and of
    given-up calls, and p50 and p99 latency. Open connections and their bytes are below it. Lines with ∙ are
    the subsets of a split, or the targets of a failover. orders@west is the service orders of the peer west.

    These count as errors: HTTP 5xx; gRPC UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and
    DATA_LOSS; and requests that were cut off. A call is given up if its caller waits for an answer and then
    cancels. Calls that a sidecar refuses are counted separately.

    \b
    weft graph
    weft graph orders --window 10s --watch
    weft graph --format svg > mesh.svg
    """
    path, key = ("/v1/mesh/picture", "focus") if form == "svg" else ("/v1/mesh/graph", "service")
    query = {name: value for name, value in (("window", window), (key, service), ("at", at)) if value}

    def fetch() -> Any:
        graph = api.call("GET", path, query)
        if at and "Until" not in graph:
            raise TooOld("--at")
        return graph

    if watch and form != "text":
        raise click.UsageError("--watch works only with the text format; omit --format")
    if watch and at:
        raise click.UsageError("--watch cannot be combined with --at")
    if form == "svg":
        _show_picture(api, service, fetch())
        return
    graph: ShownGraph = fetch()
    if not graph["Edges"]:
        warn_unknown_services(api, service)
    if watch:
        _watch(graph, fetch)
    else:
        _show(graph | {"At": at} if at and form == "text" else graph, form)


def _show_picture(api: ApiClient, service: str, picture: Picture) -> None:
    from ..views.graph_svg import to_svg

    if not picture["Edges"]:
        warn_unknown_services(api, service)
    show_text(to_svg(picture))
    for note in picture["Notes"]:
        say(note, err=True)
    warn_if_acl_filtered(is_empty=not picture["Boxes"])


def _show(graph: ShownGraph, form: str) -> None:
    if form == "json":
        show_json(graph)
    elif form == "dot":
        from ..views.graph import to_dot

        show_text(to_dot(graph))
        for note in graph["Notes"]:
            say(note, err=True)
    elif graph["Services"]:
        _draw(graph)
    is_empty = not graph["Services"]
    if not warn_if_acl_filtered(is_empty=is_empty) and is_empty and form == "text":
        say("no services in the mesh", err=True)


def _draw(graph: ShownGraph) -> None:
    from rich.console import Console

    from ..views.figures_table import Page
    from ..views.graph import render_graph

    console = Console()
    console.print(render_graph(graph, Page.from_console(console)), soft_wrap=True)


def _watch(graph: ShownGraph, fetch: Callable[[], ShownGraph]) -> None:
    from rich.live import Live

    from ..views.figures_table import Page
    from ..views.graph import render_graph

    with Live(auto_refresh=False) as live:
        while True:
            live.update(render_graph(graph, Page.from_console(live.console)), refresh=True)
            time.sleep(POLL_S)
            graph = fetch()
