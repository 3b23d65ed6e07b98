"""Sans-IO. The risks of a change, as `weft apply --strict` and the registry name them."""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..answers.config import Finding


class Risk(StrEnum):
    """A risk for which `weft apply --strict` refuses or undoes a change, unless the user accepts it."""

    DRIFT = "drift"
    TAKEOVER = "takeover"
    LOST_GUARD = "lost-guard"
    EMPTY = "empty"
    BLIND = "blind"
    SLOWER = "slower"
    FAILED_WATCH = "failed-watch"
    UNMATCHED = "unmatched"


def strict_apply_error(warnings: Iterable["Finding"], accepted: Collection[str]) -> str:
    risks = dict.fromkeys(
        warning["Risk"] for warning in warnings if "Risk" in warning and warning["Risk"] not in accepted
    )
    flags = " ".join(f"--accept {risk}" for risk in risks)
    return flags and f"strict apply refused: the plan has risks ({', '.join(risks)}); fix them or add {flags}"
