"""Sans-IO. Timestamps in RFC 3339, always in UTC: `2026-03-01T10:00:00Z`."""

from datetime import UTC, datetime


def rfc3339(moment: datetime | float, precision: str = "seconds", *, zone: str = "Z") -> str:
    """A number means Unix seconds. `precision` is a `timespec` of `isoformat`; `zone` is the UTC suffix."""
    utc = moment.astimezone(UTC) if isinstance(moment, datetime) else datetime.fromtimestamp(moment, UTC)
    return utc.isoformat(timespec=precision).replace("+00:00", zone)


def rfc3339_ms(unix_ms: int) -> str:
    """The form of the HTTP API, which shows milliseconds unless they are zero."""
    return rfc3339(unix_ms / 1000, "milliseconds" if unix_ms % 1000 else "seconds")
