"""Formats call metrics as text."""

from collections.abc import Iterator
from datetime import datetime

from weft.answers.traffic import (
    Edge,
    Figures,
    Graph,
    GraphService,
    InstanceTraffic,
    MethodTraffic,
    RouteTraffic,
    ServiceTraffic,
)
from weft.kernel.durations import format_duration, parse_duration_s

STATE_COLOURS = {  # worst first
    "down": "red",
    "failing": "red",
    "forbidden": "red",
    "denied": "magenta",
    "refused": "blue",
    "degraded": "yellow",
    "ok": "green",
    "idle": "dim",
    "unknown": "dim",
}
_RANKS = {state: at for at, state in enumerate(STATE_COLOURS)}
HOSTS_MAX = 10  # the most refused egress hosts to list
Judged = GraphService | Edge | InstanceTraffic | RouteTraffic | MethodTraffic  # figures with a `State`


class ShownGraph(Graph, total=False):
    At: str  # the value of --at
    Service: ServiceTraffic  # of the one service that `weft top` shows


def is_unhealthy(figures: Figures) -> bool:
    return figures.get("State", "ok") not in ("ok", "idle", "unknown")


def state_rank(figures: Judged) -> int:
    """Returns a sort key that puts the worst health state first.

    An unknown state, from a newer server, counts as the worst.
    """
    return _RANKS.get(figures["State"], -1)


def failure_rate(figures: Figures) -> float:
    return figures["ErrorRate"] + figures["GivenUpRate"]


def unusual_waits(figures: Figures) -> int:
    return figures["Waits"]["Unusual"] if "Waits" in figures else 0


def format_waits(figures: Figures) -> list[str]:
    """Formats the TCP waits, as "wait p50 0.4 ms, p99 2.1 ms" and "5 unanswered for up to 8s"."""
    waits = figures.get("Waits")
    parts = []
    if waits and waits["Answered"]:
        parts.append(f"wait p50 {format_ms(waits['P50Ms'])}, p99 {format_ms(waits['P99Ms'])}")
    if waits and waits["Open"]:
        parts.append(f"{waits['Open']:,} unanswered for up to {format_duration(waits['LongestMs'] // 1000)}")
    return parts


def table_cells(figures: Figures) -> dict[str, str]:
    """Returns the table cells by column heading. Latency is omitted if every call was refused."""
    if not figures["Requests"]:
        return {}
    is_timed = figures["Refused"] != figures["Requests"]
    return {
        "requests": format_rate(figures["RequestsPerSecond"]),
        "errors": format_percent(figures["ErrorRate"]),
        "given up": format_percent(figures["GivenUpRate"]),
        "refused": format_percent(figures["RefusedRate"]),
        "p50": format_ms(figures["P50Ms"]) if is_timed else "-",
        "p99": format_ms(figures["P99Ms"]) if is_timed else "-",
    }


def format_activity(figures: Figures) -> str:
    """Formats the figures that have no column, as in "5 open, 1.2 kB sent, 30.1 kB received"."""
    parts = []
    if figures["Open"]:
        waiting = f" ({figures['Waiting']:,} waiting)" if figures["Waiting"] else ""
        parts.append(f"{figures['Open']:,} open{waiting}")
    parts += format_waits(figures)
    if figures["RequestBytes"] or figures["ResponseBytes"]:
        parts += (
            f"{format_bytes(figures['RequestBytes'])} sent",
            f"{format_bytes(figures['ResponseBytes'])} received",
        )
    for count, one, many in (
        (figures["Queued"], "queued", "queued"),
        (figures["HandedBack"], "handed back", "handed back"),
        (figures["Shed"], "shed", "shed"),
        (figures["Retries"], "retry", "retries"),
        (figures["Ejections"], "ejection", "ejections"),
        (figures["FailedMirrors"], "failed mirror", "failed mirrors"),
        (figures.get("Ejected"), "instance ejected now", "instances ejected now"),  # only a service has it
    ):
        if isinstance(count, int) and count:
            parts.append(pluralize(count, one, many))
    return ", ".join(parts)


def failure_origins(graph: Graph) -> Iterator[str]:
    origins = (service for service in graph["Services"] if service["Origin"])
    for service in sorted(origins, key=lambda service: -failure_rate(service)):
        began = format_failing_since(service, graph)
        yield ", ".join(
            filter(None, (f"failures begin at {service['Name']}", format_operation(service), began))
        )


def sick_without_calls(graph: Graph) -> Iterator[str]:
    """No edge tells of these services."""
    called = {edge["Destination"] for edge in graph["Edges"]}
    for service in sorted(filter(is_unhealthy, graph["Services"]), key=state_rank):
        if service["Name"] not in called:
            yield f"{service['State']}: {service['Name']}: {service['Why']}"


def format_operation(service: GraphService) -> str:
    return f"in {service['FailingOperation']}" if service["FailingOperation"] else ""


def format_failing_since(figures: Figures, graph: Graph) -> str:
    """Returns when failures began, as "since 18:25:10Z (4m10s)", or "". The time is valid input for `--at`.
    If the graph's window exceeds a minute, the failures may have ended, so the text gives no duration."""
    if not (since := figures.get("FailingSince")):
        return ""
    began = datetime.fromisoformat(str(since))
    if parse_duration_s(graph["Window"]) > 60:
        return f"from {began:%H:%M:%S}Z, may have recovered"
    lasts_s = max(0, round((datetime.fromisoformat(graph["Until"]) - began).total_seconds()))
    return f"since {began:%H:%M:%S}Z ({format_duration(lasts_s)})"


def refused_hosts(graph: Graph) -> list[str]:
    hosts = sorted(graph["RefusedHosts"], key=lambda host: -host["Requests"])
    lines = [
        f"egress refused: {host['Source']} ▶ {host['Host']}, {pluralize(host['Requests'], 'call', 'calls')}"
        for host in hosts[:HOSTS_MAX]
    ]
    more = len(hosts) - len(lines)
    return [*lines, f"egress refused: {more} more; --format json prints all"] if more else lines


def format_window(graph: Graph) -> str:
    """Formats the window as "1h" instead of the server's "3600s"."""
    text = format_duration(parse_duration_s(graph["Window"]))
    return text.replace("m0s", "m").replace("h0m", "h")


def pluralize(count: int, one: str, many: str) -> str:
    return f"{count:,} {one if count == 1 else many}"


def format_rate(per_second: float) -> str:
    if 0 < per_second < 0.05:
        return "<0.1/s"
    return f"{per_second / 1000:.1f}k/s" if per_second >= 1000 else f"{per_second:.1f}/s"


def format_percent(part: float) -> str:
    return "0 %" if not part else f"{part * 100:.2f} %" if part < 0.01 else f"{part * 100:.1f} %"


def format_ms(value: float) -> str:
    return (
        f"{value / 1000:.2f} s" if value >= 1000 else f"{value:.1f} ms" if value < 100 else f"{value:.0f} ms"
    )


def format_bytes(count: int) -> str:
    for unit, factor in (("TB", 10**12), ("GB", 10**9), ("MB", 10**6), ("kB", 10**3)):
        if count >= factor:
            return f"{count / factor:.1f} {unit}"
    return f"{count} B"
