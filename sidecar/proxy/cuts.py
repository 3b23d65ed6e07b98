"""Counts and logs the traffic that the sidecar itself ends or refuses."""

import time
from weakref import WeakKeyDictionary

import structlog

from weft.kernel import open_files

from ..telemetry.counters import CUTS
from ..telemetry.stats import Telemetry

LOG_PAUSE_S = 1.0  # between two lines of one reason; the metric counts all

log = structlog.get_logger(__name__)
_logged_at: WeakKeyDictionary[Telemetry, dict[str, float]] = WeakKeyDictionary()


def report_cut(telemetry: Telemetry, reason: str, **fields: object) -> None:
    """`reason` labels the metric, so it comes from a fixed set. `fields` go only to the log."""
    count = telemetry.count(CUTS, reason)
    count.value += 1
    logged_at, now = _logged_at.setdefault(telemetry, {}), time.monotonic()
    if reason not in logged_at or now - logged_at[reason] >= LOG_PAUSE_S:
        logged_at[reason] = now
        log.warning("traffic cut", reason=reason, **fields, total=count.value)


def report_open_files(telemetry: Telemetry) -> None:
    report_cut(telemetry, "open_files", limit=open_files.limit(), setting="LimitNOFILE, or ulimit -Hn")
