"""The cells, what each one promises, and every exception. Judges the evidence of a cell, without IO."""

import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.faults.load import Answer

RESUME_S, DENY_S = 10.0, 15.0
PROCESSES = ("leader", "follower", "agent", "supervisor", "sidecar", "gateway")
_SILENT = r"lost contact|not (answer|respond|report|connected)|no answer|stopped answering"
CAUSES = {
    "hung-disk": r"(?=.*\bdisk)(?=.*\b(hung|hangs|stall))",
    "slow-disk": r"(?=.*\bdisk)(?=.*\bslow)",
    "full-disk": r"(?=.*\bdisk)(?=.*\b(full|free))",
    "stuck-log": r"(?=.*\blog\b)(?=.*\b(hung|hangs|stuck|blocked|reads|drop))",
    "frozen": rf"{_SILENT}|frozen",
    "hanging-resolver": r"(?=.*(resolver|look-?up|looking up))(?=.*\b(hung|hangs|not answer))",
    "partition": rf"{_SILENT}|cannot reach|cut off|no contact",
}
"""By fault: the words with which doctor names it. From outside, frozen and cut off look the same."""


class Cell(NamedTuple):
    process: str
    fault: str

    def __str__(self) -> str:
        return f"{self.process}-{self.fault}"


CELLS = tuple(itertools.starmap(Cell, itertools.product(PROCESSES, CAUSES)))

EXCEPTIONS = (
    # the cells, the measures that they may miss, and why
    (
        "supervisor-*-disk",
        ("met", "doctor"),
        "a supervisor uses its disk only to start, to stop, and when the servers' addresses change",
    ),
    (
        "supervisor-hanging-resolver",
        ("met", "doctor"),
        "a supervisor looks up no name: it reaches its agent and its application at 127.0.0.1",
    ),
    (
        "agent-frozen",
        ("writes at agent", "reads at agent"),
        "these clients ask the frozen agent itself",
    ),
    (
        "agent-partition",
        ("writes at agent", "reads at agent"),
        "these clients ask the agent that hears no server, and do not allow stale answers",
    ),
    (
        "s[iu]*-frozen",  # supervisor and sidecar share a process
        ("calls web>orders", "calls gateway>orders", "calls orders-2>billing", "deny at orders-2"),
        "the frozen sidecar serves nothing: its own calls fail, and those sent to it until callers notice",
    ),
    (
        "gateway-frozen",
        ("calls gateway>orders", "deny at gateway"),
        "the frozen gateway serves nothing, and the client has no other replica",
    ),
    (
        "sidecar-partition",
        ("deny at orders-2",),
        "no push can reach a proxy that hears no server; it keeps its last rules, as in any outage",
    ),
    (
        "gateway-partition",
        ("deny at gateway",),
        "no push can reach a proxy that hears no server; it keeps its last rules, as in any outage",
    ),
)


class Measure(NamedTuple):
    name: str
    value: str
    is_kept: bool
    detail: str = ""


@dataclass
class Evidence:
    """What was seen. Times are seconds since the fault began. None means that it was not seen."""

    machine: tuple[str, ...] = ()  # the name and the address of the victim's
    lasted_s: float = 0.0
    met: int = 0
    calls: Mapping[str, Sequence[Answer]] = field(default_factory=dict)
    requests: Mapping[str, Sequence[Answer]] = field(default_factory=dict)
    denied_s: dict[str, float | None] = field(default_factory=dict)  # since the operator's first attempt
    checks_follow: bool | None = None  # None where the victim reports no check
    findings: Mapping[str, Sequence[str]] = field(default_factory=dict)  # doctor's last, by where it ran
    elections: int | None = None
    healed_s: float | None = None  # since the fault ended
    illness: str = ""


def excuse(cell: Cell, measure: Measure) -> str:
    """Why the cell may miss the measure, or nothing."""
    reasons = (
        why for cells, names, why in EXCEPTIONS if fnmatchcase(str(cell), cells) and measure.name in names
    )
    return next(reasons, "")


def misses(cell: Cell, measures: Sequence[Measure]) -> list[Measure]:
    return [it for it in measures if not it.is_kept and not excuse(cell, it)]


def during_fault(cell: Cell, seen: Evidence) -> Iterator[Measure]:
    """The measures for which a cell waits."""
    yield Measure("met", str(seen.met), seen.met > 0, "" if seen.met else "the process never met the fault")
    for name, answers in seen.requests.items():
        yield judge_pause(name, answers, seen.lasted_s)
    for proxy, took_s in seen.denied_s.items():
        yield Measure(f"deny at {proxy}", _seconds(took_s), took_s is not None and took_s <= DENY_S)
    if seen.checks_follow is not None:
        yield Measure("checks", "follow" if seen.checks_follow else "stand still", seen.checks_follow)
    yield naming(cell, seen) or Measure("doctor", "no", False, _about_victim(seen))


def judge(cell: Cell, seen: Evidence) -> list[Measure]:
    pools = [(name, answers) for name, answers in seen.calls.items() if name.endswith(">orders")]
    return [
        *(judge_calls(name, answers) for name, answers in seen.calls.items()),
        *(judge_avoidance(name, answers) for name, answers in pools if cell.process == "sidecar"),
        *during_fault(cell, seen),
        Measure("elections", str(seen.elections), seen.elections is not None),
        Measure("healed", _seconds(seen.healed_s), seen.healed_s is not None, seen.illness),
    ]


def naming(cell: Cell, seen: Evidence) -> Measure | None:
    """The finding that names both the machine and the cause."""
    for place, text in _findings_on_victim(seen):
        if re.search(CAUSES[cell.fault], text):
            return Measure("doctor", "locally" if place in seen.machine else "yes", True, text)
    return None


def _findings_on_victim(seen: Evidence) -> list[tuple[str, str]]:
    machine = rf"\b({'|'.join(map(re.escape, seen.machine))})\b"
    return [(place, it) for place, texts in seen.findings.items() for it in texts if re.search(machine, it)]


def _about_victim(seen: Evidence) -> str:
    said = " | ".join(f"on {place}: {text}" for place, text in _findings_on_victim(seen))
    return said or f"no finding names the machine; runs ended on {list(seen.findings)}"


def judge_calls(path: str, answers: Sequence[Answer]) -> Measure:
    failed = sorted(it for it in answers if it.status != 200)
    detail = failed and f"sent from {failed[0].sent_s:.1f} to {failed[-1].sent_s:.1f} s; {_quote(failed[0])}"
    return Measure(
        f"calls {path}", f"{len(failed)}/{len(answers)}", bool(answers) and not failed, detail or ""
    )


def judge_avoidance(path: str, answers: Sequence[Answer]) -> Measure:
    """When the last failed call was sent. Callers that have another instance must soon use only that."""
    last_s = max((it.sent_s for it in answers if it.status != 200), default=0.0)
    return Measure(f"avoided {path}", _seconds(last_s), last_s <= RESUME_S)


def judge_pause(name: str, answers: Sequence[Answer], lasted_s: float) -> Measure:
    """The longest time without a success. A pause that only the end of the fault ends is too long."""
    successes = sorted(it.ended_s for it in answers if it.status == 200 and it.ended_s <= lasted_s)
    pauses = [later - earlier for earlier, later in itertools.pairwise((0.0, *successes, lasted_s))]
    has_resumed = bool(successes) and pauses[-1] < RESUME_S / 4
    failed = [it for it in answers if it.status != 200]
    detail = f"{len(failed)} of {len(answers)} failed; {_quote(failed[-1])}" if failed else ""
    value = _seconds(max(pauses) if has_resumed else None)
    return Measure(name, value, has_resumed and max(pauses) <= RESUME_S, detail)


def _seconds(value: float | None) -> str:
    return "never" if value is None else f"{value:.1f}"


def _quote(answer: Answer) -> str:
    return f"{answer.status} {answer.body[:200].decode(errors='replace').strip()}"
