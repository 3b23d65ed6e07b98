"""Encodes the log's keys and values in etcd, as proto/weft/etcd/v1/log.proto describes them. Sans-IO."""

import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence

from google.protobuf.message import DecodeError

from weft.pb.etcd.v1.log_pb2 import Batch as BatchPb
from weft.pb.etcd.v1.log_pb2 import Format, Server, Snapshot

from ...errors import LogCorrupt
from .limits import REQUEST_BYTES_MAX
from .order import Batch

FORMAT_VERSION = 1
_LENGTH = struct.Struct(">I")


class Keys:
    def __init__(self, prefix: str) -> None:
        self._prefix = f"{prefix}/".encode()
        self.format = self._prefix + b"format"
        self.tail = self._prefix + b"tail"
        self.leader = self._prefix + b"leader"
        self.snapshot = self._prefix + b"snapshot"
        self.logs = self._prefix + b"log/"
        self.parts = self._prefix + b"part/"
        self.chunks = self._prefix + b"chunk/"
        self.servers = self._prefix + b"server/"

    def log(self, first_index: int) -> bytes:
        return self.logs + pad_number(first_index)

    def first_index(self, key: bytes) -> int:
        """Parses the index from a `log/` key. Raises LogCorrupt."""
        digits = key.removeprefix(self.logs)
        if len(digits) != 20 or not digits.isdigit():
            raise LogCorrupt(f"etcd: invalid log key: {key!r}; restore a backup")
        return int(digits)

    def parts_prefix(self, index: int) -> bytes:
        return self.parts + pad_number(index)

    def part(self, index: int, writer: int, position: int) -> bytes:
        return self.parts_prefix(index) + b"/%016x/" % writer + pad_number(position)

    def chunks_prefix(self, index: int) -> bytes:
        return self.chunks + pad_number(index) + b"/"

    def chunk(self, index: int, position: int) -> bytes:
        return self.chunks_prefix(index) + pad_number(position)

    def server(self, server_id: str) -> bytes:
        return self.servers + server_id.encode()


def pad_number(value: int) -> bytes:
    """Pads to 20 digits, so that keys sort in numeric order."""
    return b"%020d" % value


def prefix_end(prefix: bytes) -> bytes:
    """Returns the end of the prefix's key range. The prefix must not end with 0xff."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def encode_tail(index: int) -> bytes:
    return b"%d" % index


def read_tail(value: bytes) -> int:
    """Parses the value of the `tail` key, which is the log's last index. Raises LogCorrupt."""
    if not value.isdigit():
        raise LogCorrupt("etcd: the key `tail` does not contain a number; restore a backup")
    return int(value)


def encode_batch(batch: Batch) -> bytes:
    if parts := split_large_command(batch):
        return BatchPb(writer=batch.writer, parts=len(parts)).SerializeToString()
    return BatchPb(writer=batch.writer, commands=batch.commands).SerializeToString()


def split_large_command(batch: Batch) -> list[bytes]:
    """If the batch is one command that is too large for a request, returns its pieces. Otherwise []."""
    if len(batch.commands) != 1 or len(batch.commands[0]) <= REQUEST_BYTES_MAX:
        return []
    (command,) = batch.commands
    return [command[at : at + REQUEST_BYTES_MAX] for at in range(0, len(command), REQUEST_BYTES_MAX)]


def read_batch(value: bytes, key: bytes) -> BatchPb:
    """Decodes the batch of commands that is stored under `key`. Raises LogCorrupt."""
    try:
        batch = BatchPb.FromString(value)
    except DecodeError:
        raise LogCorrupt(f"etcd: {key!r} does not contain a batch of commands; restore a backup") from None
    if bool(batch.commands) == bool(batch.parts):
        raise LogCorrupt(f"etcd: {key!r} contains no commands; restore a backup")
    return batch


def read_format(value: bytes) -> Format:
    """Parses the format marker. Raises LogCorrupt if another program or a newer Weft wrote it."""
    try:
        marker = Format.FromString(value)
    except DecodeError:
        marker = Format()
    if marker.version != FORMAT_VERSION:
        raise LogCorrupt(
            f"etcd: the log under this prefix has format {marker.version}; "
            f"this Weft reads {FORMAT_VERSION}: use another prefix, or a Weft version that supports it"
        )
    return marker


def read_server(value: bytes) -> Server:
    """Decodes a server's record from the value of a `server/` key. Raises LogCorrupt."""
    try:
        return Server.FromString(value)
    except DecodeError:
        raise LogCorrupt("etcd: a key under `server/` has an invalid value; delete it") from None


def read_snapshot(value: bytes) -> Snapshot:
    """Decodes the snapshot's metadata from the value of the `snapshot` key. Raises LogCorrupt."""
    try:
        return Snapshot.FromString(value)
    except DecodeError:
        raise LogCorrupt("etcd: the key `snapshot` has an invalid value; restore a backup") from None


def pack(records: Iterable[bytes]) -> bytes:
    return b"".join(part for record in records for part in (_LENGTH.pack(len(record)), record))


def unpack(chunks: Sequence[bytes], meta: Snapshot) -> Iterator[bytes]:
    """The records of a whole snapshot. Raises LogCorrupt."""
    data = b"".join(chunks)
    if (len(chunks), len(data), zlib.crc32(data)) != (meta.chunks, meta.size, meta.crc):
        raise LogCorrupt(f"etcd: checksum mismatch in the snapshot at index {meta.index}; restore a backup")
    at = 0
    while at < len(data):
        (size,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size
        yield data[at : at + size]
        at += size
