"""The errors of an invalid filter expression."""

from weft.kernel.errors import UsageError

from ..errors import RegistryError


class InvalidFilter(RegistryError, UsageError):
    """Expected. The expression does not parse, or does not fit the rows' fields."""


class StrayCharacter(InvalidFilter):
    """Expected. No token begins with a character of the expression, as with a path without quotes."""
