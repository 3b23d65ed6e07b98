"""Counts how often each limit was exceeded, for metrics and warnings. Sans-IO."""

from collections import Counter
from enum import StrEnum

LOG_EVERY_S = 10.0
"""Each limit is logged at most once in this time, so a flood cannot fill the log."""


class Limit(StrEnum):
    """Identifies one of the limits on clients, such as a rate. The value is its label in metrics."""

    READ_RATE = "global/read"
    WRITE_RATE = "global/write"
    SOURCE_READ_RATE = "source/read"
    SOURCE_WRITE_RATE = "source/write"
    HTTP_CONNECTIONS = "http/connections"
    HTTP_CONNECTIONS_OF_SOURCE = "http/connections-of-source"
    SLOW_HEAD = "http/slow-head"
    SLOW_BODY = "http/slow-body"
    SLOW_READER = "http/slow-reader"
    BODY = "http/body"
    WATCHES = "watches/total"
    WATCHES_OF_TOKEN = "watches/of-token"
    WATCHES_OF_SOURCE = "watches/of-source"
    GRPC_CALLS = "grpc/calls"
    GRPC_CALLS_OF_SOURCE = "grpc/calls-of-source"
    DNS_RATE_OF_SOURCE = "dns/rate-of-source"
    DNS_CONNECTIONS = "dns/connections"


class Refusals:
    def __init__(self) -> None:
        self.counts: Counter[Limit] = Counter()
        self._logged_at: dict[Limit, float] = {}

    def count(self, limit: Limit, now: float) -> bool:
        """Counts a refusal, and returns whether to log it. `now` is in monotonic seconds."""
        self.counts[limit] += 1
        logged_at = self._logged_at.get(limit)
        if logged_at is not None and now - logged_at < LOG_EVERY_S:
            return False
        self._logged_at[limit] = now
        return True
