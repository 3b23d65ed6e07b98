"""Describes the failing health checks of instances, one line each."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import TYPE_CHECKING

from weft.kernel.durations import format_duration

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, ServiceEntry

LINE_CHARS_MAX = 200  # a check's output is cut to this length; --format json shows all of it


def failure_lines(
    entries: Iterable[ServiceEntry], passed: Mapping[tuple[str, str], datetime], now: datetime
) -> Iterator[str]:
    """Yields a line for each failing check in a response of /v1/health/service.
    `passed` maps (node, check id) to the time of the last pass, if that is known.
    """
    for entry in entries:
        for check in entry["Checks"]:
            if check["Status"] != "passing":
                passed_at = passed.get((check["Node"], check["CheckID"]))
                yield format_check(entry["Service"]["ID"], check, passed_at, now)


def is_maintenance(check: HealthCheck) -> bool:
    return check["CheckID"].startswith(("_service_maintenance:", "_node_maintenance"))


def last_passed(checks: Mapping[str, HealthCheck]) -> dict[tuple[str, str], datetime]:
    """Maps (node, check id) to the time of the last pass. `checks` is the response of /v1/agent/checks."""
    return {
        (row["Node"], row["CheckID"]): datetime.fromisoformat(row["LastPassing"])
        for row in checks.values()
        if row.get("LastPassing")
    }


def with_latest_output(
    entries: Iterable[ServiceEntry], checks: Mapping[str, HealthCheck]
) -> Iterator[ServiceEntry]:
    """Yields the catalog's health `entries` with the newer outputs from the agent's `checks`. While a check's
    status stays the same, its output reaches the catalog only after a delay."""
    latest = {
        (check["Node"], check["CheckID"], check["Status"]): check["Output"] for check in checks.values()
    }
    for entry in entries:
        own: list[HealthCheck] = [
            {
                **check,
                "Output": latest.get((check["Node"], check["CheckID"], check["Status"]), check["Output"]),
            }
            for check in entry["Checks"]
        ]
        yield {**entry, "Checks": own}


def format_check(instance: str, check: HealthCheck, passed: datetime | None, now: datetime) -> str:
    if is_maintenance(check):
        return f"{instance} is in maintenance: {_first_line(check['Notes'])}"
    output = _first_line(check["Output"]) or f"check {check['Name']} has no output yet"
    since = f"; last passed {_format_age(passed, now)} ago" if passed else ""
    return f"{instance} is {check['Status']}: {output}{since}"


def _first_line(text: str) -> str:
    line = text.strip().partition("\n")[0]
    return line if len(line) <= LINE_CHARS_MAX else line[:LINE_CHARS_MAX] + "..."


def _format_age(then: datetime, now: datetime) -> str:
    seconds = max(0, round((now - then).total_seconds()))
    return f"{seconds} s" if seconds < 60 else format_duration(float(seconds))
