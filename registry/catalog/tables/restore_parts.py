"""Holds the pieces of a snapshot being restored until the last piece arrives. See `catalog/restore.py`."""

from dataclasses import dataclass, field

from ..columns import Layout
from ..table import Table


@dataclass(frozen=True, slots=True)
class RestorePart:
    id: bytes
    part: int
    records: tuple[bytes, ...] = field(repr=False)


RESTORE_PARTS = Table(Layout("restore_part", RestorePart, rows_max=1), place=25, key=("part",))
