"""The UI's files. A process reads them once, so an upgrade on disk never mixes two versions in a page."""

import gzip
import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

FOLDER = Path(__file__).with_name("static")
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}


@dataclass(frozen=True)
class File:
    content_type: str
    plain: bytes

    @cached_property
    def gzipped(self) -> bytes:
        return gzip.compress(self.plain, mtime=0)

    @cached_property
    def digest(self) -> str:
        return hashlib.sha256(self.plain).hexdigest()[:20]


def find(name: str) -> File | None:
    """Returns the file for `/ui/<name>`; every page gets index.html. `name` is never used as a disk path."""
    is_page = "." not in name and "/" not in name
    return _files().get("index.html" if is_page else name)


@cache
def _files() -> Mapping[str, File]:
    return {
        path.relative_to(FOLDER).as_posix(): File(_TYPES[path.suffix], path.read_bytes())
        for path in FOLDER.rglob("*")
        if path.suffix in _TYPES
    }
