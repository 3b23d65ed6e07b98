"""Stores registrations: one file for each service with its checks, and one for the node's checks.

Files are replaced atomically. A file's name is a digest, because an id may contain any character. An
unreadable file stops the start, because skipping it would deregister the service from the cluster.
"""

import hashlib
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import orjson
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from weft.kernel.errors import DataDirProblem
from weft.kernel.files import read_private
from weft.kernel.saver import saver_of
from weft.pb.catalog.v1 import state_pb2 as pb

from ...catalog.tables.checks import Check, check_from_pb, check_to_pb
from ...catalog.tables.services import Service, service_from_pb, service_to_pb

FOLDER = "services"
FILE_BYTES_MAX = 4 * 1024 * 1024  # 16 times the size of 64 checks with 4 KiB of output each


@dataclass(frozen=True, slots=True)
class Registration:
    """A service with its checks, stored in one file. `service` is None for the node's own checks."""

    service: Service | None
    checks: tuple[Check, ...]
    has_new_tags: bool = False  # the service has EnableTagOverride, and its registration is not synced yet

    @property
    def key(self) -> str:
        return self.service.id if self.service else ""


class Store:
    """Reads and writes the registration files under the directory `path`, which must exist."""

    def __init__(self, path: Path) -> None:
        self._folder = path / FOLDER

    def load(self) -> list[Registration]:
        """Returns all registrations, sorted by file name. Raises DataDirProblem, ConfigError."""
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            files = sorted(self._folder.glob("*.json"))
        except OSError as error:
            raise DataDirProblem(f"{self._folder}: {error.strerror}; fix its owner or mode") from error
        return [_read_registration(file) for file in files]

    def save(self, key: str, rows: Registration | None) -> None:
        """Writes the file of `key` in the background, or deletes it for None."""
        content = partial(_encode_registration, rows) if rows else None
        saver_of(self._folder.parent).save(self._path_for(key), content)

    async def flush(self) -> None:
        await saver_of(self._folder.parent).flush()

    def _path_for(self, key: str) -> Path:
        return self._folder / f"{hashlib.sha256(key.encode()).hexdigest()[:32]}.json"


def _encode_registration(rows: Registration) -> bytes:
    document = {
        "service": _to_dict(service_to_pb(rows.service)) if rows.service else None,
        # Checks are stored without the service's tags, which may be large. `apply` restores them.
        "checks": [_to_dict(check_to_pb(replace(row, service_tags=(), code=""))) for row in rows.checks],
        "codes": {row.id: row.code for row in rows.checks if row.code},
        "has_new_tags": rows.has_new_tags,
    }
    return orjson.dumps(document, option=orjson.OPT_INDENT_2)


def _to_dict(message: Any) -> dict[str, Any]:
    return MessageToDict(message, preserving_proto_field_name=True)


def _read_registration(file: Path) -> Registration:
    try:
        document = orjson.loads(read_private(file, "registration", FILE_BYTES_MAX))
        fields = document["service"]
        service = service_from_pb(ParseDict(fields, pb.Service())) if fields else None
        codes = document.get("codes", {})
        rows = (ParseDict(row, pb.Check(code=codes.get(row.get("id")))) for row in document["checks"])
        checks = tuple(map(check_from_pb, rows))
    except orjson.JSONDecodeError, ParseError, KeyError, TypeError, AttributeError:
        raise DataDirProblem(
            f"{file}: failed to parse the registration; delete the file to start without that service"
        ) from None
    return Registration(service, checks, document.get("has_new_tags") is True)
