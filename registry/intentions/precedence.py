"""Which intention wins: the more exact destination, then the more exact source (Consul's numbers)."""

from collections.abc import Iterable

from ..catalog.tables.intentions import WILDCARD, Intention

EXACT_EXACT, ANY_EXACT, EXACT_ANY, ANY_ANY = 9, 8, 6, 5
_STRICTEST_FIRST = ("deny", "", "allow")  # values of `Intention.action`


def precedence(intention: Intention) -> int:
    """The constants are named SOURCE_DESTINATION. The higher number wins."""
    if intention.destination != WILDCARD:
        return EXACT_EXACT if intention.source_name != WILDCARD else ANY_EXACT
    return EXACT_ANY if intention.source_name != WILDCARD else ANY_ANY


def ordered(intentions: Iterable[Intention]) -> tuple[Intention, ...]:
    """Sorts by precedence, highest first, then by destination and source. Within one precedence and
    destination, the intentions of sameness groups come last, and the strictest of them leads."""
    return tuple(sorted(intentions, key=_rank))


def _rank(it: Intention) -> tuple[int, str, int, str]:
    of_group = _STRICTEST_FIRST.index(it.action) if it.source_group else -1
    return -precedence(it), it.destination, of_group, it.source
