"""Reads the id that a refusal prints for --accept."""

import re


def id_in(text):
    """Returns "" if `text` is no such refusal."""
    found = re.search(r"--accept ([0-9a-f]{10})\b", text.decode() if isinstance(text, bytes) else str(text))
    return found[1] if found else ""
