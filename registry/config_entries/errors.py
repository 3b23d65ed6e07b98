"""The errors for invalid config entries.

InvalidCommand
└── InvalidEntry        a field is wrong; the message begins with its path
    └── UnreadableEntry not the shape of the kind: a wrong type, a field that does not exist
"""

from ..errors import InvalidCommand


class InvalidEntry(InvalidCommand):
    """Expected. A field has an invalid value. The message gives the field's path and the fix."""

    def __init__(self, path: str, reason: str, *, field: str = "") -> None:
        """`field` is the field's path, for a message that does not begin with it."""
        self.field = field or path
        self.reason = reason
        super().__init__(f"{path[:300]}: {reason}" if path else reason)


class UnreadableEntry(InvalidEntry):
    """Expected. A field has the wrong type, or does not exist in this kind."""
