"""The type of JSON that has no definition in `weft.answers`."""

from typing import Any

Json = dict[str, Any]
