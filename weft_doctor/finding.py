"""One result of `weft doctor`, and functions that shorten long lists of results."""

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from weft.kernel.errors import WeftError

SHOWN_MAX = 10  # the most findings of one kind to print; a mesh may have thousands


class Incomplete(WeftError):
    """Expected. No problem was found, but not everything could be checked."""

    exit_code = 7


class Step(NamedTuple):
    """A shell command for root to run on `machine`, which is a name or an address."""

    machine: str
    command: str

    def __str__(self) -> str:
        return f"on {self.machine}: {self.command}"


class DoctorFinding(NamedTuple):
    """The result of one check. `level` is "ok", "note" or "problem".
    `explains` lists the finding's subjects, as "node" or "node/service". Doctor omits later findings about
    the same subjects, because they are consequences."""

    level: str
    text: str
    remedy: tuple[Step, ...] = ()
    explains: tuple[str, ...] = ()
    is_unchecked: bool = False  # it says that evidence is missing, so even a note fails the command


def problem(text: str, *remedy: Step, explains: Iterable[str] = ()) -> DoctorFinding:
    return DoctorFinding("problem", text, remedy, tuple(explains))


def note(text: str, *remedy: Step) -> DoctorFinding:
    return DoctorFinding("note", text, remedy)


def unchecked(text: str, level: str = "note") -> DoctorFinding:
    return DoctorFinding(level, text, is_unchecked=True)


def is_consequence(finding: DoctorFinding, explained: Collection[str]) -> bool:
    return bool(finding.explains) and all(
        subject in explained or subject.partition("/")[0] in explained for subject in finding.explains
    )


def has_problem(findings: Iterable[DoctorFinding]) -> bool:
    return any(finding.level == "problem" for finding in findings)


def require_complete(findings: Iterable[DoctorFinding]) -> None:
    """Raises Incomplete if a finding says that evidence is missing."""
    if any(finding.is_unchecked for finding in findings):
        raise Incomplete("found no problem, but could not check everything; the notes say why")


def limit_findings(findings: Iterable[DoctorFinding], rest: Step) -> Iterator[DoctorFinding]:
    """Yields the first SHOWN_MAX findings, then a count of the others. The command `rest` shows all."""
    rows = iter(findings)
    yield from islice(rows, SHOWN_MAX)
    if more := [finding.level for finding in rows]:
        level = "problem" if "problem" in more else more[0]
        yield DoctorFinding(level, f"and {len(more)} more", (rest,))
