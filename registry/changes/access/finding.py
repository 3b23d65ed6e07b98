"""`AccessFinding`: one way in which a config change alters who may reach what, and its message."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from weft.guards.kinds import Denial, Guard, Guards, Jwt, missing_guards

from ...catalog.state import State
from ...config_entries import affects
from ...discovery_chain.chain import EntryKey

NAMED_MAX = 8
Guarding = defaultdict[affects.Guards, list[EntryKey]]
"""The changed config entries that take part in each guard."""


class States(NamedTuple):
    before: State
    after: State


class Level(Enum):
    WARNING = auto()  # every write reports it
    STRICTER = auto()  # a plan warns of it, because no measurement predicts which callers it rejects
    OPENED = auto()  # the evident purpose of an allow or a route; a plan notes it


class AccessFinding(NamedTuple):
    """One way in which a change alters who may reach what. Its message is `text`, then `subject`.

    It is visible with read access to the intentions of `service`. Without one, `right` names what must be
    readable. `opposite` is the text for the reverse change, or "" if that takes nothing away.
    """

    level: Level
    text: str
    subject: str
    service: str = ""
    right: str = "mesh"
    opposite: str = "this restricts"
    gateway: str = ""  # which enforces it, in place of the service's proxies
    lifts: EntryKey | None = None  # the entry whose deny or permissions stop deciding

    def __str__(self) -> str:
        return f"{self.text} {self.subject}".rstrip()

    @property
    def enforcer(self) -> str:
        return self.gateway or self.service or "*"


def weakenings(findings: Iterable[AccessFinding]) -> list[AccessFinding]:
    """Returns the findings that lift a restriction: a guard, or a deny, even if the default denies too."""
    return [found for found in findings if found.lifts or (found.level is Level.WARNING and found.opposite)]


def describe_lost_guard(guard: Guard, now: Guards) -> str:
    is_changed = any(type(other) is type(guard) for other in now) and not isinstance(guard, Denial)
    return f"this {'weakens or replaces' if is_changed else 'removes'} {guard} for"


def diff_guards(old: Guards, new: Guards) -> Iterator[tuple[Level, str]]:
    for lost in missing_guards(old, new):
        yield Level.WARNING, describe_lost_guard(lost, new)
    for added in missing_guards(new, old):
        if not isinstance(added, Jwt | Denial):
            yield Level.STRICTER, f"from now on, {added} guards"


def format_findings(findings: Iterable[AccessFinding], *levels: Level) -> list[str]:
    """Returns the messages of the findings at these levels. Findings with equal text share one message."""
    subjects_by_text: dict[str, dict[str, None]] = {}
    for finding in findings:
        if finding.level in levels:
            subjects_by_text.setdefault(finding.text, {})[finding.subject] = None
    return [f"{text} {_list_some(list(subjects))}".rstrip() for text, subjects in subjects_by_text.items()]


def _list_some(subjects: list[str]) -> str:
    named = ", ".join(subjects[:NAMED_MAX])
    return f"{named} and {len(subjects) - NAMED_MAX:,} more" if len(subjects) > NAMED_MAX else named
