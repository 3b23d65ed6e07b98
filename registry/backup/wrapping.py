"""Reads the snapshots of 0.4.0 and 0.5.0, which hold some records in a *wrapper*.

A wrapper is a row of `restore_part`. It follows the placeholder records that stand in for its own.
"""

import re
from collections.abc import Iterable

from ..catalog.columns import Interner, decode_batch
from ..catalog.tables.restore_parts import RESTORE_PARTS, RestorePart
from ..errors import LogCorrupt

# A wrapper's id is this prefix, then the number of placeholder records that precede the wrapper.
# It never has the 16 bytes of a restore's id.
_WRAPPER = b"wrapped record, version 1: "


def unwrap(records: Iterable[bytes]) -> list[bytes]:
    """Returns a snapshot's original records. Records without a wrapper pass as they are."""
    whole: list[bytes] = []
    for record in records:
        if wrapper := _as_wrapper(record):
            whole[len(whole) - int(wrapper.id.removeprefix(_WRAPPER)) :] = wrapper.records
        else:
            whole.append(record)
    return whole


def _as_wrapper(record: bytes) -> RestorePart | None:
    try:
        run = decode_batch(record)
        if run.table != RESTORE_PARTS.layout.table:
            return None
        row = RestorePart(*(column[0] for column in RESTORE_PARTS.layout.decode_columns(run, Interner())))
    except LogCorrupt:  # the head, or damage that the decoder will report
        return None
    return row if re.fullmatch(_WRAPPER + rb"\d{1,3}", row.id) else None
