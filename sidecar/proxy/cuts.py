"""Counts and logs the traffic that the sidecar itself ends or refuses."""

import math
import time
from weakref import WeakKeyDictionary

import structlog

from weft.host import open_files
from weft.protocol.peers import split_qualified

from ..telemetry.counters import CUTS
from ..telemetry.stats import Telemetry

LOG_PAUSE_S = 1.0  # minimum time between log lines with the same reason; the metric counts every cut
RARE_PAUSE_S = 10.0

log = structlog.get_logger(__name__)
_logged_at: WeakKeyDictionary[Telemetry, dict[str, float]] = WeakKeyDictionary()


def report_cut(telemetry: Telemetry, reason: str, **fields: object) -> None:
    """Counts and logs a request or connection that the sidecar itself has ended or refused.

    `reason` labels the metric, so it must be from a fixed set. `fields` are only logged.
    """
    count = telemetry.count(CUTS, reason)
    count.value += 1
    if _should_log(telemetry, reason, LOG_PAUSE_S):
        log.warning("traffic cut", reason=reason, **fields, total=count.value)


def log_throttled(telemetry: Telemetry, event: str, about: str, **fields: object) -> None:
    """Rate-limits a warning for each `event` and `about`. `about` must be a name from the configuration."""
    if _should_log(telemetry, f"{event}: {about}", RARE_PAUSE_S):
        log.warning(event, **fields)


def log_denial(telemetry: Telemetry, source: str, destination: str) -> None:
    """Names the intention that a TCP connection lacks, because its client sees only a reset."""
    service, peer = split_qualified(destination)
    remedy = f"weft intention create {source} {service}"
    if peer:
        remedy = f"in {peer}: weft intention create {source}@PEER {service}, where PEER names this cluster"
    error = f"no intention allows {source} to call {destination}"
    log_throttled(telemetry, "connection denied", destination, error=error, remedy=remedy)


def _should_log(telemetry: Telemetry, key: str, pause_s: float) -> bool:
    logged_at = _logged_at.setdefault(telemetry, {})
    now = time.monotonic()
    if now - logged_at.get(key, -math.inf) < pause_s:
        return False
    logged_at[key] = now
    return True


def report_fd_limit(telemetry: Telemetry) -> None:
    report_cut(telemetry, "open_files", limit=open_files.limit(), setting="LimitNOFILE, or ulimit -Hn")
