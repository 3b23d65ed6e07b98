"""Writes in the background: what is told, by the kernel's ring and by the thread that stands in for it."""

import asyncio
import errno
import os
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from registry.replica.disk import DirectoryDisk
from registry.replica.disk_writer import PythonWriter, ThreadWriter, UringWriter, disk_writer
from tests.support.faults import seccomp

pytestmark = pytest.mark.real_time

Writer = UringWriter | ThreadWriter


@pytest.fixture(params=[UringWriter, ThreadWriter, PythonWriter], ids=["io_uring", "thread", "python"])
async def writer(request: pytest.FixtureRequest) -> AsyncIterator[Writer]:
    try:
        made = request.param()
    except (ImportError, OSError, MemoryError) as error:
        pytest.skip(f"this kernel allows no io_uring: {error}")
    yield made
    made.close()


async def _written(writer: Writer, handle: int, data: bytes, offset: int) -> int:
    outcome: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    writer.write(handle, data, offset, outcome.set_result)
    return await asyncio.wait_for(outcome, 20)


async def test_bytes_are_written_at_given_offset(writer: Writer, tmp_path: Path) -> None:
    handle = os.open(tmp_path / "log", os.O_CREAT | os.O_WRONLY | os.O_DSYNC)
    try:
        assert await _written(writer, handle, b"one", 0) == 3
        assert await _written(writer, handle, b"two" * 100_000, 3) == 300_000
        assert await _written(writer, handle, b"ONE", 0) == 3
    finally:
        os.close(handle)
    assert (tmp_path / "log").read_bytes() == b"ONE" + b"two" * 100_000


async def test_failed_write_returns_negative_errno(writer: Writer, tmp_path: Path) -> None:
    (tmp_path / "log").touch()
    handle = os.open(tmp_path / "log", os.O_RDONLY)
    try:
        assert await _written(writer, handle, b"one", 0) == -errno.EBADF
    finally:
        os.close(handle)


async def test_log_file_takes_async_writes_only_in_preallocated_space(writer: Writer, tmp_path: Path) -> None:
    disk = DirectoryDisk(tmp_path)
    disk.writer = writer
    file = disk.create("log-1", log=True)
    results: list[int] = []
    told = asyncio.Event()

    def done(result: int) -> None:
        results.append(result)
        told.set()

    assert not file.start_append(b"no room", done)
    file.append(b"head")
    file.reserve(100)
    assert disk.read("log-1") == b"head" + bytes(96)
    assert file.start_append(b"-body", done)
    await asyncio.wait_for(told.wait(), 20)
    assert results == [5]
    assert not file.start_append(b"x" * 92, done)
    file.append(b"-tail")
    file.truncate(14)
    assert disk.read("log-1") == b"head-body-tail"
    file.close()


async def test_writer_that_is_chosen_for_this_machine_writes(tmp_path: Path) -> None:
    handle = os.open(tmp_path / "log", os.O_CREAT | os.O_WRONLY | os.O_DSYNC)
    try:
        with closing(disk_writer()) as writer:
            assert await _written(writer, handle, b"one", 0) == 3
    finally:
        os.close(handle)
    assert (tmp_path / "log").read_bytes() == b"one"


async def test_python_writer_is_used_without_caio_extensions(monkeypatch):
    for name in ("caio.linux_uring", "caio.thread_aio"):
        monkeypatch.setitem(sys.modules, name, None)
    assert isinstance(disk_writer(), PythonWriter)


async def test_ring_that_cannot_write_is_not_used(monkeypatch, tmp_path):
    """Linux 5.4 completes each write of a ring with an error."""
    linux_uring = pytest.importorskip("caio.linux_uring", exc_type=ImportError)
    operation = linux_uring.Operation
    refused = SimpleNamespace(write=lambda data, _handle, offset: operation.write(data, 2**30, offset))
    monkeypatch.setattr(linux_uring, "Operation", refused)
    with (tmp_path / "log").open("wb") as log, closing(disk_writer()) as writer:
        assert await _written(writer, log.fileno(), b"one", 0) == 3
    assert (tmp_path / "log").read_bytes() == b"one"


WRITE_AND_READ = """
import asyncio, tempfile
from registry.replica.disk_writer import disk_writer

async def main():
    written = asyncio.get_running_loop().create_future()
    with tempfile.TemporaryFile() as file:
        disk_writer().write(file.fileno(), b"one", 0, written.set_result)
        print(await written, file.read())

asyncio.run(main())
"""


@pytest.mark.system
@pytest.mark.parametrize(
    ("call", "error"),
    [("io_uring_setup", errno.EPERM), ("io_uring_enter", errno.EPERM), ("io_uring_register", errno.ENOMEM)],
)
def test_log_is_written_where_the_kernel_refuses_a_call_of_io_uring(call, error):
    assert seccomp.output_without(call, error, WRITE_AND_READ).endswith("3 b'one'\n")
