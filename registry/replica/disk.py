"""The log's interface to a disk, implemented for a directory and for memory.

The interface is narrow, so that tests can supply a disk that loses, tears or refuses unsynced writes. All
methods raise OSError, which `store` translates.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from weft.kernel.files import sync_directory

_FILE_MODE = 0o600


class File(Protocol):
    """A file that is only appended to."""

    def append(self, data: bytes) -> None:
        """Appends the data. After an error, a part of it may be in the file."""

    def sync(self) -> None:
        """Returns when everything appended survives a loss of power."""

    def probe(self) -> None:
        """Tests the disk: writes a zero past the end, and syncs it. The next append overwrites it."""

    def reserve(self, size: int) -> None:
        """Fills the file with zeros up to `size`, so that later appends change no metadata."""

    def start_append(self, data: bytes, done: Written) -> bool:
        """Starts a durable append in the background. Returns False if that is not possible."""

    def truncate(self, size: int) -> None: ...

    def close(self) -> None:
        """Closes the file. A second call does nothing."""


Written = Callable[[int], None]
"""Called on the event loop when a write ends, with the number of durable bytes or a negative errno."""


class Disk(Protocol):
    """One flat directory."""

    def names(self) -> list[str]: ...

    def read(self, name: str) -> bytes: ...

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """Reads `size` bytes at `offset`, or fewer if the file ends first."""

    def create(self, name: str, *, log: bool = False) -> File:
        """Creates a file, which must not exist. `File.start_append` requires `log=True`."""

    def open(self, name: str) -> File:
        """Opens an existing log segment."""

    def rename(self, old: str, new: str) -> None: ...

    def remove(self, name: str) -> None: ...

    def sync_names(self) -> None:
        """Returns when creations, renames and removals so far survive a loss of power."""


class Writer(Protocol):
    """Writes to a file descriptor in the background, and calls back when done. See `disk_writer.py`."""

    def write(self, handle: int, data: bytes, offset: int, done: Written) -> None: ...


class DirectoryDisk:
    """A `Disk` in a real directory, with files of mode 0600. If `writer` is set, appends to log segments can
    run in the background."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.writer: Writer | None = None

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self._path.iterdir())

    def read(self, name: str) -> bytes:
        return (self._path / name).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        with (self._path / name).open("rb", buffering=0) as file:
            file.seek(offset)
            return file.read(size)

    def create(self, name: str, *, log: bool = False) -> File:
        synchronous = os.O_DSYNC if log else 0
        return _DescriptorFile(self, self._path / name, os.O_CREAT | os.O_EXCL | synchronous)

    def open(self, name: str) -> File:
        return _DescriptorFile(self, self._path / name, os.O_DSYNC)

    def rename(self, old: str, new: str) -> None:
        (self._path / old).rename(self._path / new)

    def remove(self, name: str) -> None:
        (self._path / name).unlink()

    def sync_names(self) -> None:
        sync_directory(self._path)


class MemoryDisk:
    def __init__(self) -> None:
        self._files: dict[str, bytearray] = {}

    def names(self) -> list[str]:
        return sorted(self._files)

    def read(self, name: str) -> bytes:
        return bytes(self._files[name])

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self._files[name][offset : offset + size])

    def create(self, name: str, *, log: bool = False) -> File:
        self._files[name] = bytearray()
        return _MemoryFile(self._files[name])

    def open(self, name: str) -> File:
        return _MemoryFile(self._files[name])

    def rename(self, old: str, new: str) -> None:
        self._files[new] = self._files.pop(old)

    def remove(self, name: str) -> None:
        del self._files[name]

    def sync_names(self) -> None:
        """Memory needs no sync."""


class _MemoryFile:
    def __init__(self, content: bytearray) -> None:
        self._content = content

    def append(self, data: bytes) -> None:
        self._content += data

    def sync(self) -> None:
        """Memory needs no sync."""

    def probe(self) -> None:
        """Does nothing, because a file in memory has no disk to test."""

    def reserve(self, size: int) -> None:
        """Memory needs no preallocation."""

    def start_append(self, data: bytes, done: Written) -> bool:
        return False

    def truncate(self, size: int) -> None:
        del self._content[size:]

    def close(self) -> None:
        """There is nothing to release."""


class _DescriptorFile:
    """A `File` on a descriptor. Log segments use O_DSYNC, so one system call both writes and syncs."""

    def __init__(self, disk: DirectoryDisk, path: Path, flags: int) -> None:
        self._disk = disk
        self._handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC | flags, _FILE_MODE)
        self._end = self._reserved = os.fstat(self._handle).st_size

    def append(self, data: bytes) -> None:
        self._end += self._write(data, self._end)

    def _write(self, data: bytes, offset: int) -> int:
        view = memoryview(data)
        while view:
            size = os.pwrite(self._handle, view, offset)
            view = view[size:]
            offset = offset + size
        return len(data)

    def sync(self) -> None:
        os.fdatasync(self._handle)

    def probe(self) -> None:
        self._write(bytes(1), self._end)  # only log segments are probed, and their writes are synchronous

    def reserve(self, size: int) -> None:
        start = max(self._end, self._reserved)
        if size > start:
            self._write(bytes(size - start), start)
            self._reserved = size

    def start_append(self, data: bytes, done: Written) -> bool:
        writer = self._disk.writer
        end = self._end
        if writer is None or end + len(data) > self._reserved:
            return False

        def written(result: int) -> None:
            if result == len(data):
                self._end = end + result
            done(result)

        writer.write(self._handle, data, end, written)
        return True

    def truncate(self, size: int) -> None:
        os.ftruncate(self._handle, size)
        self._end = self._reserved = size

    def close(self) -> None:
        if self._handle >= 0:
            os.close(self._handle)
        self._handle = -1  # forget the descriptor, because the kernel may reuse its number for another file
