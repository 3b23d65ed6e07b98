"""What the clients' logs must show. These judges know nothing of Weft's code."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

SERVED_WITHIN_S = 10.0
SPREAD_CALLS = 45
WRONG = "the answer has wrong bytes"


@dataclass(frozen=True, order=True)
class Call:
    began: float
    ended: float
    instance: str = ""  # such as west/orders-1
    error: str = ""


@dataclass(frozen=True)
class Allowance:
    """A fault may cost the calls that are open at `since`, or begin within 10 s after `counted_from`."""

    since: float
    counted_from: float  # the fault's start where another way exists, else its end

    def covers(self, call: Call) -> bool:
        in_time = self.since <= call.ended and call.began <= self.counted_from + SERVED_WITHIN_S
        return in_time and call.error != WRONG


def lost_calls(calls: Sequence[Call], allowance: Allowance | None, began: float) -> Iterator[str]:
    """No call of a step fails outside its allowance. Times count from `began`."""
    if not any(it.instance for it in calls):
        yield "no call was served"
    if lost := sorted(it for it in calls if it.error and not (allowance and allowance.covers(it))):
        times = f"from {lost[0].began - began:.1f} s to {lost[-1].began - began:.1f} s"
        yield f"{len(lost)} calls failed outside the allowance, {times}: {_counts(lost)}"


def served_again_s(calls: Sequence[Call], since: float) -> float | None:
    """Until the start of the first call after which none failed. None if the last one failed."""
    failed = [it.began for it in calls if it.error]
    if not failed:
        return 0.0
    last = max(failed)
    return min((max(0.0, it.began - since) for it in calls if it.began > last), default=None)


def uneven(calls: Sequence[Call], instances: Collection[str]) -> str:
    """Nothing if only these instances served the newest calls, and each had a third of its share."""
    newest = calls[-SPREAD_CALLS:]
    counts = Counter(it.error or it.instance for it in newest)
    least = SPREAD_CALLS / len(instances) / 3
    if len(newest) == SPREAD_CALLS and {*counts} == {*instances} and min(counts.values()) >= least:
        return ""
    return f"calls do not spread over {', '.join(instances)}: {_counts(newest)}"


def tracebacks(log: str) -> Iterator[str]:
    if count := log.count("Traceback (most recent call last)"):
        yield f"its log has {count} traceback(s)"


def _counts(calls: Sequence[Call]) -> str:
    counts = Counter(it.error or it.instance for it in calls)
    return ", ".join(f"{count} x {what}" for what, count in counts.most_common(5))
