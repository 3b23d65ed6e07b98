"""Lays out `weft status` so that it fits a terminal of 24 lines and 80 columns."""

import textwrap
from collections.abc import Sequence

from weft.kernel.escape import printable
from weft_cli.views.output import format_table

from .finding import DoctorFinding
from .overview import Overview, ServerRow

COLUMNS = 80
LINES = 22  # leaves room for the line on stderr, and for the prompt
LABEL_COLUMNS = 10
PARAGRAPH_LINES_MAX = 3
UNKNOWN = "unknown"


def format_overview(overview: Overview, saved_name: str = "") -> list[str]:
    """Returns the lines above the findings. `saved_name` is the name that --cluster selected."""
    cluster = overview.datacenter or UNKNOWN
    if saved_name and saved_name != cluster:
        cluster = f"{saved_name} (datacenter {cluster})"
    lines = [
        *_labelled("Cluster", cluster),
        *_labelled("Through", _describe_connection(overview)),
        *_labelled("Leader", _describe_leader(overview)),
        *_labelled("May fail", _describe_tolerance(overview)),
        "",
    ]
    if overview.servers:
        lines += [*_format_servers(overview), ""]
    return lines


def _labelled(label: str, text: str) -> list[str]:
    return textwrap.wrap(
        printable(text),
        COLUMNS,
        initial_indent=label.ljust(LABEL_COLUMNS),
        subsequent_indent=" " * LABEL_COLUMNS,
        break_on_hyphens=False,
        max_lines=PARAGRAPH_LINES_MAX,
        placeholder=" ...",
    )


def _describe_connection(overview: Overview) -> str:
    if not overview.node:
        return overview.address
    return f"the {'server' if overview.is_server else 'agent'} {overview.node} at {overview.address}"


def _describe_leader(overview: Overview) -> str:
    if overview.leader is None:
        return UNKNOWN
    names = (server.name for server in overview.servers if server.address == overview.leader)
    return next(names, "") or overview.leader or "none"


def _describe_tolerance(overview: Overview) -> str:
    if overview.failure_tolerance is None:
        return UNKNOWN
    if overview.engine == "etcd":
        servers = _count(len(overview.servers), "server")
        return f"{overview.failure_tolerance} of {servers}, while etcd keeps its own quorum"
    voters = sum(bool(server.is_voter) for server in overview.servers)
    return f"{overview.failure_tolerance} of {_count(voters, 'voter')}"


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def _format_servers(overview: Overview) -> list[str]:
    """Returns the table of servers. It has versions only if they differ, and addresses if they fit."""
    servers = overview.servers
    columns = {
        "Server": [server.name or "-" for server in servers],
        "Address": [server.address for server in servers],
        "Role": [_describe_role(server, overview.leader) for server in servers],
        "Health": [_describe_health(server) for server in servers],
    }
    if len({server.version for server in servers if server.version}) > 1:
        columns["Version"] = [server.version or "-" for server in servers]
    lines = _format_columns(columns)
    if max(map(len, lines)) > COLUMNS:
        columns["Server"] = [server.name or server.address for server in servers]
        del columns["Address"]
        lines = _format_columns(columns)
    return lines


def _format_columns(columns: dict[str, list[str]]) -> list[str]:
    return format_table(list(columns), list(zip(*columns.values(), strict=True)))


def _describe_role(server: ServerRow, leader: str | None) -> str:
    if server.address == leader:
        return "leader"
    if server.is_voter is None:
        return "-"
    return "voter" if server.is_voter else "learner"


def _describe_health(server: ServerRow) -> str:
    if server.is_healthy:
        return "healthy"
    if server.is_alive is None:
        return UNKNOWN
    if not server.is_alive:
        return "failed"
    return "alive" if server.is_healthy is None else "unhealthy"


def format_findings(findings: Sequence[DoctorFinding], lines_above: int) -> list[str]:
    """Returns the first finding, and as many of the others as fit below `lines_above` lines."""
    if not findings:
        return ["Nothing needs attention."]
    lines: list[str] = []
    for position, finding in enumerate(findings):
        more = _labelled(finding.level, finding.text)
        room = LINES - lines_above - len(lines)
        if position < len(findings) - 1:
            room -= 1  # for the line that announces the rest
        if lines and len(more) > room:
            return [*lines, "and more, which `weft doctor` lists"]
        lines += more
    return lines
