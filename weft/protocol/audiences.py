"""How an auth method or a JWT provider says which audiences it accepts."""

from collections.abc import Sequence

ANY_AUDIENCE = "*"
"""As the only item of a list, it accepts every JWT. A list item is all that Consul's clients can send."""

NAME_AUDIENCES = (
    "is missing, so a JWT that was issued for any other application passes too; "
    f'name the aud claim of your JWTs, or write ["{ANY_AUDIENCE}"] to accept any'
)
ANY_STANDS_ALONE = f'"{ANY_AUDIENCE}" means any audience only if it stands alone; remove it or the others'


def is_any_audience(listed: Sequence[str]) -> bool:
    return list(listed) == [ANY_AUDIENCE]


def required_audiences(listed: Sequence[str]) -> tuple[str, ...]:
    """Returns the audiences of which a JWT must name one. Empty means that any JWT passes."""
    return () if is_any_audience(listed) else tuple(listed)


def audience_fault(listed: Sequence[str]) -> str:
    """Says why a new method or provider may not have this list, or is ""."""
    if not any(listed):
        return NAME_AUDIENCES
    return ANY_STANDS_ALONE if ANY_AUDIENCE in listed and not is_any_audience(listed) else ""
