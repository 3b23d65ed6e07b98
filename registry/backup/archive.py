"""A snapshot as one file: a gzip tar of meta.json, state.bin and SHA256SUMS, as Consul lays it out.

state.bin is the text `WEFTSTATE1\\n`, then the records of `catalog.snapshot`, each after its length (u32,
big-endian). In the snapshots of some releases, records are wrapped (`wrapping.py`). SHA256SUMS has a line
for each of the other two files, in the format of sha256sum(1). Reading checks everything before it returns
anything. Reading and writing block: run them on a thread.

The previous release saves the archives of this one, so the layout must stay. meta.json may gain fields.
"""

import gzip
import hashlib
import io
import shutil
import struct
import tarfile
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, fields
from typing import IO, Any, Self

import orjson

from ..catalog.limits import COMMAND_BYTES_MAX
from ..cluster.errors import ArchiveInvalid
from .wrapping import unwrap

META = "meta.json"
STATE = "state.bin"
SUMS = "SHA256SUMS"
STATE_MAGIC = b"WEFTSTATE1\n"
META_VERSION = 1
STATE_BYTES_MAX = 4 * 1024**3  # the state of 100,000 instances takes less than 100 MiB
ARCHIVE_BYTES_MAX = 1024**3  # compressed
SMALL_BYTES_MAX = 64 * 1024  # the size limit of meta.json and of SHA256SUMS
RECORD_BYTES_MAX = COMMAND_BYTES_MAX  # every row arrived in a command, so no record is larger
BLOCK_BYTES = 256 * 1024
TAR_BLOCK_BYTES = 512
GZIP_LEVEL = 3
_LENGTH = struct.Struct(">I")


@dataclass(frozen=True, slots=True)
class Meta:
    """The content of meta.json. `created_ms` is in Unix milliseconds."""

    index: int
    term: int
    cluster_id: str
    datacenter: str
    trust_domain: str
    created_ms: int
    weft: str  # the version that wrote the snapshot
    records: int
    size: int  # the bytes of state.bin
    level: int = 0  # the writer's COMMAND_VERSION; 0.3.0 and older do not name it
    version: int = META_VERSION

    def to_json(self) -> bytes:
        named = {_json_name(name): value for name, value in asdict(self).items()}
        label = f"{self.term}-{self.index}-{self.created_ms}"
        document = {"Version": self.version, "ID": label, **named}
        return orjson.dumps(document, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)

    @classmethod
    def from_json(cls, text: bytes) -> Self:
        """Parses a snapshot archive's meta.json. Raises ArchiveInvalid."""
        try:
            document = {"Level": 0, **orjson.loads(text)}
            values = {field.name: document[_json_name(field.name)] for field in fields(cls)}
        except (ValueError, KeyError, TypeError) as error:
            raise ArchiveInvalid(f"{META} is not valid Weft snapshot metadata ({error})") from None
        for field in fields(cls):
            if type(values[field.name]) is not field.type:
                raise ArchiveInvalid(f"{META}: {_json_name(field.name)} must be of type {field.type}")
        return cls(**values)


def _json_name(name: str) -> str:
    return {"cluster_id": "ClusterID"}.get(name) or "".join(part.capitalize() for part in name.split("_"))


class StateWriter:
    """Builds an archive in memory, because the disk may be full."""

    def __init__(self) -> None:
        self._file = io.BytesIO()
        self._sum = hashlib.sha256()
        self.records = 0
        self._append(STATE_MAGIC)

    def write(self, records: Iterable[bytes]) -> None:
        for record in records:
            self.records += 1
            self._append(_LENGTH.pack(len(record)) + record)

    def _append(self, data: bytes) -> None:
        self._file.write(data)
        self._sum.update(data)

    @property
    def size(self) -> int:
        return self._file.tell()

    def pack(self, meta: Meta) -> io.BytesIO:
        """Returns the archive as a rewound file, which the caller closes."""
        text = meta.to_json()
        size = self.size
        sums = f"{hashlib.sha256(text).hexdigest()}  {META}\n{self._sum.hexdigest()}  {STATE}\n".encode()
        out = io.BytesIO()
        moment = meta.created_ms // 1000
        self._file.seek(0)
        with gzip.GzipFile(fileobj=out, mode="wb", compresslevel=GZIP_LEVEL, mtime=moment) as zipped:
            for name, content, length in (
                (META, io.BytesIO(text), len(text)),
                (STATE, self._file, size),
                (SUMS, io.BytesIO(sums), len(sums)),
            ):
                entry = tarfile.TarInfo(name)
                entry.size = length
                entry.mode = 0o600
                entry.mtime = moment
                zipped.write(entry.tobuf(tarfile.USTAR_FORMAT))
                shutil.copyfileobj(content, zipped, BLOCK_BYTES)
                zipped.write(bytes(-length % TAR_BLOCK_BYTES))
            # Two zero blocks end the tar. `tarfile` would pad it to 10 KiB, but `consul snapshot save`
            # refuses any bytes after these blocks.
            zipped.write(bytes(2 * TAR_BLOCK_BYTES))
        out.seek(0)
        return out

    def close(self) -> None:
        self._file.close()


class Archive:
    """A verified archive. `close` releases its memory."""

    def __init__(self, meta: Meta, state: IO[bytes]) -> None:
        self.meta = meta
        self._state = state

    def records(self) -> Iterator[bytes]:
        yield from unwrap(self._stored_records())

    def _stored_records(self) -> Iterator[bytes]:
        self._state.seek(len(STATE_MAGIC))
        while head := self._state.read(_LENGTH.size):
            yield self._state.read(_LENGTH.unpack(head)[0])

    def close(self) -> None:
        self._state.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def read_archive(file: IO[bytes]) -> Archive:
    """Reads a snapshot archive and verifies its checksums. A later version of Weft may have written it.

    It uses no temporary file, because the disk may be full. Raises ArchiveInvalid.
    """
    small: dict[str, bytes] = {}
    sums: dict[str, str] = {}
    state = io.BytesIO()
    try:
        with tarfile.open(fileobj=file, mode="r|gz") as tar:
            for entry in tar:
                if (
                    entry.name not in (META, STATE, SUMS)
                    or entry.name in (*small, *sums)
                    or not entry.isreg()
                ):
                    raise ArchiveInvalid(f"the archive has an unexpected entry {entry.name[:80]!r}")
                content: Any = tar.extractfile(entry)
                if entry.name == STATE:
                    sums[STATE] = _copy_and_hash(content, state, STATE_BYTES_MAX, STATE)
                else:
                    into = io.BytesIO()
                    sums[entry.name] = _copy_and_hash(content, into, SMALL_BYTES_MAX, entry.name)
                    small[entry.name] = into.getvalue()
        meta = _verify_contents(small, sums, state)
    except (tarfile.TarError, gzip.BadGzipFile, EOFError, zlib.error) as error:
        state.close()
        raise ArchiveInvalid(f"not a complete gzip tar archive ({error}); save a snapshot again") from None
    except BaseException:
        state.close()
        raise
    return Archive(meta, state)


def _copy_and_hash(content: IO[bytes], into: IO[bytes], bytes_max: int, name: str) -> str:
    digest = hashlib.sha256()
    size = 0
    while block := content.read(BLOCK_BYTES):
        size += len(block)
        if size > bytes_max:
            raise ArchiveInvalid(f"{name} has more than {bytes_max} bytes")
        digest.update(block)
        into.write(block)
    return digest.hexdigest()


def _verify_contents(small: dict[str, bytes], sums: dict[str, str], state: IO[bytes]) -> Meta:
    for name in (META, STATE, SUMS):
        if name not in sums:
            raise ArchiveInvalid(f"{name} is missing from the archive")
    lines = _checksum_lines(small[SUMS])
    expected = {name: digest for digest, _, name in (line.partition("  ") for line in lines)}
    for name in (META, STATE):
        if expected.get(name) != sums[name]:
            raise ArchiveInvalid(f"{name} does not match {SUMS}; the file is damaged, use another one")
    meta = Meta.from_json(small[META])
    if (meta.records, meta.size) != _count_records(state):
        raise ArchiveInvalid(f"{STATE} does not match the size or record count in {META}")
    return meta


def _checksum_lines(text: bytes) -> list[str]:
    lines = text.decode("ascii", "replace").splitlines()
    if not all("  " in line for line in lines):
        raise ArchiveInvalid(f"{SUMS} is not in the format of sha256sum")
    return lines


def _count_records(state: IO[bytes]) -> tuple[int, int]:
    """Returns the number of records and of bytes. Raises ArchiveInvalid unless the records fill the file."""
    size = state.tell()
    state.seek(0)
    if state.read(len(STATE_MAGIC)) != STATE_MAGIC:
        raise ArchiveInvalid(f"{STATE} was not written by Weft; a snapshot of Consul cannot be restored")
    count = 0
    at = len(STATE_MAGIC)
    while at < size:
        head = state.read(_LENGTH.size)
        length = _LENGTH.unpack(head)[0] if len(head) == _LENGTH.size else RECORD_BYTES_MAX + 1
        at += _LENGTH.size + length
        if length > RECORD_BYTES_MAX or at > size:
            raise ArchiveInvalid(f"{STATE} is truncated in the middle of a record")
        state.seek(at)
        count += 1
    return count, size
