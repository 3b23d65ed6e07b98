"""The tags that definition files last gave to services with `EnableTagOverride`.

Files are read again at every start and reload, which must not reset tags that were set in the catalog. So a
file's tags win only if they have changed since the last read.
"""

from collections.abc import Container, Iterable
from pathlib import Path

import orjson

from weft.kernel.saver import saver_of

from ..catalog.tables.services import Service

FILE = "defined-tags.json"


class DefinedTags:
    """Remembers the tags from definition files in the data directory `folder`, or in memory if it is None."""

    def __init__(self, folder: Path | None = None) -> None:
        self._file = folder / FILE if folder else None
        self._tags = _load_tags(self._file)

    def are_unchanged(self, row: Service) -> bool:
        return row.enable_tag_override and self._tags.get(row.id) == list(row.tags)

    async def save(self, rows: Iterable[Service], absent: Container[str]) -> None:
        """Saves the tags of `rows`. The services with `absent` ids keep theirs, as their files may return."""
        tags = {service_id: old for service_id, old in self._tags.items() if service_id in absent}
        tags |= {row.id: list(row.tags) for row in rows if row.enable_tag_override}
        if tags != self._tags and self._file:
            saver = saver_of(self._file.parent)
            saver.save(self._file, orjson.dumps(tags))
            await saver.flush()
        self._tags = tags


def _load_tags(file: Path | None) -> dict[str, object]:
    """Reads the saved tags. Returns {} if the file is unreadable, so that all defined tags count as new."""
    try:
        document = orjson.loads(file.read_bytes()) if file else {}
    except OSError, orjson.JSONDecodeError:
        return {}
    return document if isinstance(document, dict) else {}
