"""The types of remarks on a config entry's fields: a `Flaw` refuses the write, and the others only warn."""

from collections.abc import Iterator
from typing import NamedTuple

Remarks = Iterator[tuple[str, str]]
"""Pairs of a field's path and a text."""


class Flaw(NamedTuple):
    """A remark for which `flaws.py` refuses a write. Any other remark is a warning."""

    path: str
    text: str


def remark_on(path: str, text: str, *, is_flaw: bool) -> tuple[str, str]:
    return Flaw(path, text) if is_flaw else (path, text)
