"""Limits one server's request rate, in total and per source address. Sans-IO."""

from enum import Enum, auto

from .rate import RateLimit
from .refusals import Limit
from .settings import BURST_S, UNLIMITED, Mode, RequestRates

_ALL = ""


class Kind(Enum):
    READ = auto()
    WRITE = auto()


class RequestLimits:
    def __init__(self, rates: RequestRates) -> None:
        self.mode = rates.mode
        self._limits = {
            Kind.READ: (
                (Limit.SOURCE_READ_RATE, _build_rate_limit(rates.source_read), True),
                (Limit.READ_RATE, _build_rate_limit(rates.read), False),
            ),
            Kind.WRITE: (
                (Limit.SOURCE_WRITE_RATE, _build_rate_limit(rates.source_write), True),
                (Limit.WRITE_RATE, _build_rate_limit(rates.write), False),
            ),
        }

    def exceeded_limit(self, kind: Kind, source: str, now: float) -> Limit | None:
        """Counts a request, and returns the limit that it exceeds, if any. The source's bucket is checked
        first, so a flood from one source does not drain the shared bucket."""
        if self.mode is Mode.DISABLED:
            return None
        for name, limit, is_of_source in self._limits[kind]:
            if limit is not None and not limit.take(source if is_of_source else _ALL, now):
                return name
        return None


def _build_rate_limit(rate: float) -> RateLimit | None:
    return None if rate == UNLIMITED else RateLimit(rate, max(1.0, rate * BURST_S))
