"""The id that `--accept` takes to override a refused write. Sans-IO.

It accepts just what the refusal has listed.
"""

import hashlib
import re
from collections.abc import Iterable, Sequence

from ..kernel.escape import printable

ID = re.compile(r"[0-9a-f]{10}")
LISTED_CHARS_MAX = 3000
PROBLEM_CHARS_MAX = 1500  # in a header


def override_id(facts: Iterable[object]) -> str:
    """`facts` name the findings, and the versions of their objects. Their order does not matter."""
    lines = sorted(map(repr, facts))
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()[:10]


def id_error(value: str) -> str:
    return "" if ID.fullmatch(value) else f"{value[:40]!r} is not an id that a refusal has printed"


def describe_refusal(findings: Sequence[str], accept: Sequence[str], other_way: str = "") -> str:
    """Returns one line. `accept` are the values that --accept needs. `other_way` comes before them."""
    flags = " ".join(f"--accept {value}" for value in accept)
    remedy = f"{other_way}, or to" if other_way else "To"
    listed = list_within(findings, LISTED_CHARS_MAX)
    return f"nothing was written: {listed}. {remedy} accept exactly that, add {flags}"


def list_within(items: Sequence[object], chars_max: int) -> str:
    named: list[str] = []
    for text in map(str, items):
        chars_max -= len(text) + len("; ")
        if named and chars_max < 0:
            return f"{'; '.join(named)}; and {len(items) - len(named):,} more"
        named.append(printable(" ".join(text.split())))
    return "; ".join(named)
