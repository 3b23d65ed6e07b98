"""Timestamps in RFC 3339, usually in UTC: `2026-03-01T10:00:00Z`. Sans-IO."""

from datetime import UTC, datetime, timedelta, timezone


def rfc3339(moment: datetime | float, precision: str = "seconds", *, zone: str = "Z") -> str:
    """Formats a datetime or Unix seconds. `precision` is `isoformat`'s timespec; `zone` is the UTC suffix."""
    utc = moment.astimezone(UTC) if isinstance(moment, datetime) else datetime.fromtimestamp(moment, UTC)
    return utc.isoformat(timespec=precision).replace("+00:00", zone)


def rfc3339_ms(unix_ms: int, ahead_s: int = 0) -> str:
    """Formats Unix milliseconds for the HTTP API, in a zone `ahead_s` of UTC. A zero fraction is omitted."""
    zone = timezone(timedelta(seconds=ahead_s)).tzname(None).removeprefix("UTC") if ahead_s else "Z"
    return rfc3339(unix_ms / 1000 + ahead_s, "milliseconds" if unix_ms % 1000 else "seconds", zone=zone)


def parse_rfc3339_ms(text: str) -> tuple[int, int]:
    """Returns Unix milliseconds, and the seconds by which the zone is ahead of UTC. Raises ValueError."""
    moment = datetime.fromisoformat(text)
    if (zone := moment.utcoffset()) is None:
        raise ValueError("the time has no zone")
    return int(moment.timestamp() * 1000), int(zone.total_seconds() / 60) * 60
