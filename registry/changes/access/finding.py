"""One difference in who may reach what."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from weft.guards.kinds import Denial, Guard, Guards, Jwt, missing_guards

from ...catalog.state import State
from ...config_entries import affects
from ...discovery_chain.chain import EntryKey

NAMED_MAX = 8
States = tuple[State, State]
Guarding = defaultdict[affects.Guards, list[EntryKey]]
"""The changed config entries that take part in each guard."""


class Level(Enum):
    WARNING = auto()  # every write reports it
    STRICTER = auto()  # a plan warns of it, because no measurement predicts which callers it rejects
    OPENED = auto()  # the evident purpose of an allow or a route; a plan notes it


class Finding(NamedTuple):
    """Visible with read access to the intentions of `service`, or with mesh:read if `service` is ""."""

    level: Level
    text: str
    subject: str
    service: str = ""


def describe_lost_guard(guard: Guard, now: Guards) -> str:
    is_changed = any(type(it) is type(guard) for it in now) and not isinstance(guard, Denial)
    return f"this {'weakens or replaces' if is_changed else 'removes'} {guard} for"


def diff_guards(old: Guards, new: Guards) -> Iterator[tuple[Level, str]]:
    yield from ((Level.WARNING, describe_lost_guard(it, new)) for it in missing_guards(old, new))
    added = (it for it in missing_guards(new, old) if not isinstance(it, Jwt | Denial))
    yield from ((Level.STRICTER, f"from now on, {it} guards") for it in added)


def format_findings(findings: Iterable[Finding], *levels: Level) -> list[str]:
    """Joins the subjects of equal findings."""
    subjects: dict[str, dict[str, None]] = {}
    for it in findings:
        if it.level in levels:
            subjects.setdefault(it.text, {})[it.subject] = None
    return [
        f"{text} {', '.join(list(own)[:NAMED_MAX])}"
        + f" and {len(own) - NAMED_MAX:,} more" * (len(own) > NAMED_MAX)
        for text, own in subjects.items()
    ]
