"""Parts of a snapshot that wait for the last one. `catalog/restore.py` has the command."""

from dataclasses import dataclass, field

from ..columns import Layout
from ..table import Table


@dataclass(frozen=True, slots=True)
class RestorePart:
    id: bytes
    part: int
    records: tuple[bytes, ...] = field(repr=False)


RESTORE_PARTS = Table(Layout("restore_part", RestorePart, rows_max=1), place=25, key=("part",))
