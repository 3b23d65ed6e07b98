"""Finds the name that a user has probably meant. Sans-IO."""

from collections.abc import Iterable
from difflib import get_close_matches


def similar_name(name: str, existing: Iterable[str]) -> str:
    """Returns the closest of the `existing` names, whatever its case, or ""."""
    by_folded = {candidate.casefold(): candidate for candidate in existing}
    return next((by_folded[match] for match in get_close_matches(name.casefold(), by_folded, 1)), "")
