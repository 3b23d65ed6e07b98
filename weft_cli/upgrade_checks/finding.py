"""One line of the report."""

from typing import NamedTuple


class Finding(NamedTuple):
    """A finding that `blocks` the upgrade makes the command fail; any other is a note."""

    kind: str
    name: str
    text: str
    blocks: bool = True
