"""Gives each machine a disk of its own, which can hang, be full or be read-only.

A machine's files are real ones, in a folder that stands for its root. Python's own files and the checkout are
shared, for reading. A power cut loses no write; the simulator of consensus has a disk that does.
"""

import builtins
import errno
import fcntl
import io
import os
import ssl
import stat
import sysconfig
import tempfile
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .kernel import KERNEL, error, sleep

HOME = "/root"  # also each process's working directory
SYNC_S = 0.002
BLOCKS = 1 << 23
_SHARED = (
    *(
        f"{folder}/"
        for folder in (Path(__file__).parents[3], *map(sysconfig.get_path, ("stdlib", "purelib")))
    ),
    *("/proc/self/fd/", "/dev/null"),
)
_IN_MEMORY = ("/run/", "/dev/shm/", "/proc/")
_UNIX_SOCKETS = "/proc/net/unix"
_WRITING = os.O_WRONLY | os.O_RDWR
_READERS = ("lstat", "listdir", "scandir", "readlink", "access")
_CHANGERS = ("unlink", "remove", "rmdir", "chmod", "chown", "lchown", "utime", "truncate")


def real_path(path: Any) -> Any:
    """Where the running process's `path` lies on the real disk."""
    if KERNEL.thread is None or isinstance(path, int):
        return path
    name, disk = os.fsdecode(path), KERNEL.process.machine.disk
    if name.startswith((*_SHARED, os.path.dirname(disk))):
        return name
    return disk + os.path.normpath(os.path.join(HOME, name))


def _use_disk(path: Any = None, *, needs_space: bool) -> None:
    """Suffers the faults of the disk."""
    if KERNEL.thread is None or (isinstance(path, str | Path) and str(path).startswith(_IN_MEMORY + _SHARED)):
        return
    machine = KERNEL.process.machine
    while machine.is_disk_hung:
        sleep(0.1)
    if machine.is_disk_read_only:
        raise error(errno.EROFS, path)
    if needs_space and machine.is_disk_full:
        raise error(errno.ENOSPC, path)


def _call(real: Callable[..., Any], path: Any, *rest: Any, **options: Any) -> Any:
    try:
        return real(path if options.get("dir_fd") else real_path(path), *rest, **options)
    except OSError as failure:
        failure.filename = os.fspath(path) if failure.filename and not isinstance(path, int) else None
        raise


def _reader(real: Callable[..., Any]) -> Callable[..., Any]:
    return lambda path=".", *rest, **options: _call(real, path, *rest, **options)


def _changer(real: Callable[..., Any], *, needs_space: bool = False) -> Callable[..., Any]:
    def change(path: Any, *rest: Any, **options: Any) -> Any:
        _use_disk(path, needs_space=needs_space and not os.path.lexists(path))
        return _call(real, path, *rest, **options)

    return change


def _mover(real: Callable[..., Any]) -> Callable[..., Any]:
    def move(source: Any, target: Any, **options: Any) -> None:
        _use_disk(target, needs_space=False)
        _call(real, source, real_path(target), **options)

    return move


def _need_descriptor() -> None:
    if KERNEL.thread and KERNEL.process.has_no_descriptors:
        raise error(errno.EMFILE)


def _list_abstract_sockets() -> None:
    """Writes the table in which doctor finds the machine's supervisors and proxies."""
    names = [key[1:] for key, ends in KERNEL.process.boot.bound.items() if ends and isinstance(key, str)]
    table = Path(_UNIX_SOCKETS)
    table.parent.mkdir(parents=True, exist_ok=True)
    table.write_text("".join(f" @{name}\n" for name in names))


def _os_open(real: Callable[..., int]) -> Callable[..., int]:
    def os_open(path: Any, flags: int, *rest: Any, **options: Any) -> int:
        _need_descriptor()
        if flags & _WRITING:
            _use_disk(path, needs_space=bool(flags & os.O_TRUNC) or not os.path.isfile(path))
        elif KERNEL.thread and str(path) == _UNIX_SOCKETS:
            _list_abstract_sockets()
        return _call(real, path, flags & ~os.O_DSYNC, *rest, **options)

    return os_open


def _io_open(real: Callable[..., Any]) -> Callable[..., Any]:
    def io_open(file: Any, *rest: Any, **options: Any) -> Any:
        if not options.get("opener") and not isinstance(file, int):
            options["opener"] = lambda path, flags: os.open(path, flags, 0o666)
        return real(file, *rest, **options)

    return io_open


def _stat(real: Callable[..., os.stat_result]) -> Callable[..., os.stat_result]:
    def stat_file(path: Any, **options: Any) -> os.stat_result:
        found = _call(real, path, **options)
        if KERNEL.thread and stat.S_ISDIR(found.st_mode) and not options and not isinstance(path, int):
            # A directory has the same inode in each run, and on a copy of the disk.
            fields, named = found.__reduce__()[1]
            return os.stat_result((fields[0], zlib.crc32(os.fsencode(path)), 1, *fields[3:]), named)
        return found

    return stat_file


def _space(path: Any) -> os.statvfs_result:
    os.stat(path)
    free = 0 if KERNEL.process.machine.is_disk_full else BLOCKS // 2
    return os.statvfs_result((4096, 4096, BLOCKS, free, free, BLOCKS, BLOCKS, BLOCKS, 0, 255))


def _sync(_descriptor: Any) -> None:
    if KERNEL.thread:
        sleep(KERNEL.draw.expovariate(1 / SYNC_S))
        _use_disk(needs_space=False)


def _write_at(real: Callable[..., int]) -> Callable[..., int]:
    def write_at(descriptor: int, data: Any, offset: int) -> int:
        _sync(descriptor)  # only the Raft log writes this way, and with O_DSYNC
        _use_disk(needs_space=offset + len(data) > os.fstat(descriptor).st_size)
        return real(descriptor, data, offset)

    return write_at


def _lock(real: Callable[..., None]) -> Callable[..., None]:
    def lock(file: Any, operation: int) -> None:
        real(file, operation | fcntl.LOCK_NB)
        descriptor = file if isinstance(file, int) else file.fileno()
        inode = os.fstat(descriptor).st_ino
        owners[descriptor] = process = KERNEL.process

        def unlock() -> None:
            if owners.get(descriptor) is process and _inode_of(descriptor) == inode:
                real(descriptor, fcntl.LOCK_UN)

        process.at_exit.callback(unlock)

    owners: dict[int, object] = {}
    return lock


def _inode_of(descriptor: int) -> int:
    try:
        return os.fstat(descriptor).st_ino
    except OSError:
        return 0


def _loader(real: Callable[..., None], *names: str) -> Callable[..., None]:
    """For OpenSSL, which opens files by itself. `names` are the paths among `real`'s parameters."""

    def load(context: ssl.SSLContext, *paths: Any, **options: Any) -> None:
        options |= dict(zip(names, paths, strict=False))
        real(context, **{key: it and (real_path(it) if key in names else it) for key, it in options.items()})

    return load


def install() -> None:
    for name in _READERS:
        setattr(os, name, _reader(getattr(os, name)))
    for name in _CHANGERS:
        setattr(os, name, _changer(getattr(os, name)))
    for name in ("mkdir", "mknod"):
        setattr(os, name, _changer(getattr(os, name), needs_space=True))
    for name in ("rename", "replace", "link"):
        setattr(os, name, _mover(getattr(os, name)))
    os.symlink = lambda source, target, *_rest, real=os.symlink, **_options: real(source, real_path(target))
    os.stat = _stat(os.stat)
    os.open = _os_open(os.open)
    builtins.open = io.open = _io_open(io.open)
    os.statvfs = _space
    os.fsync = os.fdatasync = _sync
    os.pwrite = _write_at(os.pwrite)
    os.eventfd = lambda value, real=os.eventfd: _need_descriptor() or real(value)
    os.getcwd = lambda real=os.getcwd: HOME if KERNEL.thread else real()
    fcntl.flock = _lock(fcntl.flock)
    tempfile.tempdir = "/tmp"
    context = ssl.SSLContext
    context.load_cert_chain = _loader(context.load_cert_chain, "certfile", "keyfile")
    context.load_verify_locations = _loader(context.load_verify_locations, "cafile", "capath")
    context.set_default_verify_paths = lambda _context: None
