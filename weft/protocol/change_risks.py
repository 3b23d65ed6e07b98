"""Sans-IO. The risks of a change, as `weft apply` and the registry name them."""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..answers.config import Finding


class Risk(StrEnum):
    """A risk for which `weft apply` refuses or undoes a change, unless the user accepts it."""

    DRIFT = "drift"
    TAKEOVER = "takeover"
    LOST_GUARD = "lost-guard"
    EMPTY = "empty"
    BLIND = "blind"
    SLOWER = "slower"
    FAILED_WATCH = "failed-watch"
    UNMATCHED = "unmatched"


ALWAYS_REFUSED = frozenset({Risk.DRIFT, Risk.TAKEOVER, Risk.EMPTY})
"""These harm what the folder's author has not edited. The others need `--strict`."""


def apply_error(warnings: Iterable[Finding], accepted: Collection[str], *, strict: bool) -> str:
    """Returns why an apply of a folder with these warnings is refused, or ""."""
    refused = [
        warning
        for warning in warnings
        if (risk := warning.get("Risk")) and risk not in accepted and (strict or risk in ALWAYS_REFUSED)
    ]
    if not refused:
        return ""
    first = refused[0]
    entry = f"{first['Kind']}/{first['Name']} " if "Kind" in first else ""
    cause = " ".join(f"{entry}{first['Text']}".split())  # the note of a change may have several lines
    more = f", and {len(refused) - 1:,} more" if len(refused) > 1 else ""
    flags = " ".join(dict.fromkeys(f"--accept {warning['Risk']}" for warning in refused))
    return f"apply refused: {cause}{more}; fix the folder, or add {flags}"
