"""Writes that follow a read. Each sends the index that it has read, so that it cannot undo another write."""

from collections.abc import Callable, Mapping
from typing import Any

from weft.api_client.client import ApiError
from weft.kernel.codes import Code

ATTEMPTS_MAX = 3


def if_unchanged(row: Mapping[str, Any] | None) -> dict[str, str]:
    """Returns the query that lets a write take effect only while the object is `row`, or is still absent."""
    return {"cas": str(row["ModifyIndex"] if row else 0)}


def repeat_if_changed[T](read_and_write: Callable[[], T]) -> T:
    """Runs the function again if another write came between its read and its write. Raises its errors."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return read_and_write()
        except ApiError as refusal:
            if not refusal.has_code(Code.CHANGED):
                raise
    return read_and_write()
