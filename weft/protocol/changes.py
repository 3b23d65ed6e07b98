"""The limits and risks of a change of config entries, for `weft apply` and the registry. Sans-IO."""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import TYPE_CHECKING

from .overrides import ID, describe_refusal

if TYPE_CHECKING:
    from ..answers.config import Finding

# The command line checks these limits before it sends anything.
ENTRIES_MAX = 2500  # other writes wait while a server applies a change, about 0.4 ms for each entry
BYTES_MAX = 1024 * 1024  # the entries as compact JSON
PROBLEMS_MAX = 100  # a response lists at most this many errors, and as many warnings
WATCH_S_MIN = 5
WATCH_S_MAX = 3600
KEY_KEPT_DAYS = 7  # a certificate's old key stays for an undo; another value needs another feature level


class Risk(StrEnum):
    """A risk for which `weft apply` refuses or undoes a change, unless the user accepts it."""

    UNSEEN = "unseen"
    DRIFT = "drift"
    TAKEOVER = "takeover"
    LOST_GUARD = "lost-guard"
    EMPTY = "empty"
    BLIND = "blind"
    SLOWER = "slower"
    FAILED_WATCH = "failed-watch"
    UNMATCHED = "unmatched"


ALWAYS_REFUSED = frozenset({Risk.UNSEEN, Risk.DRIFT, Risk.TAKEOVER, Risk.EMPTY})
"""These harm what the folder's author has not edited. The others need `--strict`."""

WIDENING = frozenset({Risk.UNSEEN, Risk.LOST_GUARD})
"""Only the plan's id accepts these."""

OF_THE_PLAN = WIDENING | ALWAYS_REFUSED
"""The plan's id accepts these. The others depend on live traffic."""

INTENTS = tuple(risk for risk in Risk if risk not in WIDENING)


def acceptance_error(value: str) -> str:
    """Returns why an apply does not take this value of `--accept`, or ""."""
    if value in WIDENING:
        return f"{value} widens access, so it needs the id that the plan or the refusal prints"
    if value in INTENTS or ID.fullmatch(value):
        return ""
    return f"{value[:40]!r} is neither the id of a refusal, nor one of {', '.join(INTENTS)}"


def apply_error(warnings: Iterable[Finding], plan_id: str, accepted: Collection[str], *, strict: bool) -> str:
    """Returns why an apply of a folder with these warnings is refused, or ""."""
    texts = []
    needed = dict[str, None]()
    for warning in warnings:
        risk = warning.get("Risk")
        value = plan_id if plan_id and risk in OF_THE_PLAN else risk
        if risk and {risk, value}.isdisjoint(accepted) and (strict or risk in ALWAYS_REFUSED):
            entry = f"{warning['Kind']}/{warning['Name']} " if "Kind" in warning else ""
            texts.append(entry + warning["Text"])
            needed[str(value)] = None
    return describe_refusal(texts, list(needed), "Fix the folder") if texts else ""
