"""Weft's own entries service-faults and service-rate-limits. The destination's sidecar applies them."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, ClassVar

from weft.kernel.timestamps import parse_rfc3339_ms

from . import checks
from .affects import AT_ENTRANCE, AT_SERVICE
from .entry import Entry
from .errors import InvalidEntry
from .fields import duration, flag, integer, nested, number, objects, text
from .matching import InboundMatch
from .schema import refuse_unless

DISTRIBUTIONS = ("fixed", "uniform", "normal", "exponential")
DELAY_MS_MAX = 60_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Abort:
    http_status: int = integer("HTTPStatus", "The HTTP status, 200 to 599.", 0, 599)
    grpc_status: int = integer(
        "GRPCStatus", "The status for gRPC calls; 0 derives it from HTTPStatus.", 0, 16
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.http_status or self.grpc_status, path, "", "give HTTPStatus or GRPCStatus")
        refuse_unless(not 0 < self.http_status < 200, path, "HTTPStatus", "must be from 200 to 599")


@dataclass(frozen=True, slots=True, kw_only=True)
class Delay:
    distribution: str = text("Distribution", "`fixed` by default.", choices=DISTRIBUTIONS)
    fixed_ms: int = duration("Fixed", "The delay for `fixed`.", DELAY_MS_MAX)
    mean_ms: int = duration("Mean", "The mean for `normal` and `exponential`.", DELAY_MS_MAX)
    deviation_ms: int = duration("Deviation", "The standard deviation for `normal`.", DELAY_MS_MAX)
    least_ms: int = duration("Min", "The shortest delay for `uniform`.", DELAY_MS_MAX)
    most_ms: int = duration(
        "Max", "The longest delay for `uniform`. It also caps the other distributions.", DELAY_MS_MAX
    )

    def validate(self, path: str) -> None:
        kind = self.distribution or "fixed"
        needed = {"fixed": ("Fixed", self.fixed_ms), "uniform": ("Max", self.most_ms)}
        name, value = needed.get(kind, ("Mean", self.mean_ms))
        refuse_unless(value, path, name, f"is missing: {kind} needs it")
        refuse_unless(self.least_ms <= self.most_ms or not self.least_ms, path, "Min", "exceeds Max")


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultRule:
    name: str = text("Name", "The experiment's name.", check=checks.service_name)
    match: InboundMatch | None = nested("Match", InboundMatch, "The requests to match; all by default.")
    percent: float = number(
        "Percent", "Share of matching requests that get the fault.", 0, 100, default=100.0
    )
    abort: Abort | None = nested(
        "Abort", Abort, "The sidecar answers with this status instead of calling the application."
    )
    delay: Delay | None = nested("Delay", Delay, "The sidecar waits before it forwards the request.")
    bytes_per_second: int = integer("BytesPerSecond", "Bandwidth of the response body; 0 is no limit.")
    reset: bool = flag("Reset", "Resets the stream, or the connection for TCP.")
    ends_at: str = text("EndsAt", "Required end time in RFC 3339, such as `2026-03-01T10:00:00Z`.")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(
            self.abort or self.delay or self.bytes_per_second or self.reset,
            path, "", "give Abort, Delay, BytesPerSecond or Reset",
        )  # fmt: skip
        refuse_unless(not (self.abort and self.reset), path, "Reset", "cannot be combined with Abort")
        refuse_unless(self.ends_at, path, "EndsAt", "is missing: a fault must have an end time")
        _ = parse_time_ms(self.ends_at, f"{path}.EndsAt")

    @property
    def ends_unix_ms(self) -> int:
        return parse_time_ms(self.ends_at, "EndsAt")


def parse_time_ms(text: str, path: str) -> int:
    """Parses an RFC 3339 time. Raises InvalidEntry."""
    with suppress(ValueError):
        return parse_rfc3339_ms(text)[0]
    raise InvalidEntry(path, f"{text[:40]!r} must be an RFC 3339 time such as 2026-03-01T10:00:00Z")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceFaults(Entry):
    """Injects faults into requests to a service. Each matching fault applies with its own probability."""

    KIND: ClassVar[str] = "service-faults"
    IS_OF_SERVICE: ClassVar[bool] = True

    faults: Annotated[tuple[FaultRule, ...], AT_SERVICE] = objects(
        "Faults", FaultRule, "Independent fault rules.", maximum=32
    )

    def validate(self, path: str) -> None:
        _check_unique_names(path, "Faults", [fault.name for fault in self.faults])


@dataclass(frozen=True, slots=True, kw_only=True)
class RateLimitRule:
    name: str = text("Name", "The rule's name, also used in labels.", check=checks.service_name)
    match: InboundMatch | None = nested("Match", InboundMatch, "The requests to match; all by default.")
    requests_per_second: float = number(
        "RequestsPerSecond", "The rate that each instance accepts.", 0, 1_000_000
    )
    burst: int = integer("Burst", "Requests accepted in one burst; 0 means RequestsPerSecond.", 0, 1_000_000)
    per_caller: bool = flag("PerCaller", "Counts each calling service separately.")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(self.requests_per_second, path, "RequestsPerSecond", "must be above 0")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceRateLimits(Entry):
    """Limits the request rate of each instance. Excess requests get 429 or RESOURCE_EXHAUSTED."""

    KIND: ClassVar[str] = "service-rate-limits"
    IS_OF_SERVICE: ClassVar[bool] = True

    limits: Annotated[tuple[RateLimitRule, ...], AT_ENTRANCE] = objects(
        "Limits", RateLimitRule, "A request must pass every limit that it matches."
    )

    def validate(self, path: str) -> None:
        _check_unique_names(path, "Limits", [limit.name for limit in self.limits])


def _check_unique_names(path: str, field: str, names: list[str]) -> None:
    for at, name in enumerate(names):
        refuse_unless(name not in names[:at], path, f"{field}[{at}].Name", f"{name!r} is listed twice")
