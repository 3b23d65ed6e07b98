"""The generator, the backend and other child processes, without a proxy between."""

import asyncio
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench import frames, generator, procfs
from bench.errors import NotReady
from bench.processes import Child, start_backend

pytestmark = pytest.mark.system


def test_every_request_reaches_the_backend(tmp_path: Path) -> None:
    with ExitStack() as stack:
        child, port = start_backend(stack, tmp_path)
        flags = f"--port={port}", "--connections=3", "--streams=4", "--requests=500"
        seen = json.loads(subprocess.check_output([sys.executable, "-m", "bench.generator", *flags]))
        assert seen["requests"] == child.ask()["requests"] == 500


@pytest.mark.parametrize(
    ("trailers", "reason"),
    [([("grpc-status", "7")], "without grpc-status 0"), ([("x", "y")], "without grpc-status 0")],
)
async def test_non_ok_grpc_status_fails_the_run(trailers: list[tuple[str, str]], reason: str) -> None:
    block = frames.Blocks([(":status", "200"), *trailers]).first[0]
    answer = frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1, block)
    with pytest.raises(RuntimeError, match=reason):
        await generate_against(answer)


async def test_a_reset_stream_fails_the_run() -> None:
    with pytest.raises(RuntimeError, match="type 3"):
        await generate_against(frames.frame(frames.RST_STREAM, 0, 1, bytes(4)))


async def test_a_closed_connection_fails_the_run() -> None:
    with pytest.raises(RuntimeError, match="lost"):
        await generate_against(b"")


async def generate_against(answer: bytes) -> None:
    """One call to a server that answers the first bytes with SETTINGS and `answer`, then closes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(100)
        writer.write(frames.settings({}))
        await reader.readuntil(b"q" * 100)
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        await asyncio.wait_for(generator.generate(port, 1, 1, 1), timeout=10)


def test_cpu_time_of_this_process_grows() -> None:
    before = procfs.cpu_s(os.getpid())
    sum(range(5_000_000))
    assert procfs.cpu_s(os.getpid()) > before


def test_cpu_of_a_thread_still_counts_after_its_end() -> None:
    def spin() -> None:
        while time.thread_time() < 0.05:
            pass

    before = procfs.cpu_s(os.getpid())
    with ThreadPoolExecutor(1) as pool:
        pool.submit(spin)
    assert procfs.cpu_s(os.getpid()) - before >= 0.05


def test_cpu_time_of_exited_process_raises() -> None:
    with pytest.raises(NotReady, match="ended during"):
        procfs.cpu_s(2**22 + 1)


def test_early_child_exit_is_reported_with_its_stderr(tmp_path: Path) -> None:
    command = [sys.executable, "-c", "import sys; sys.exit('port 80 is taken')"]
    with (
        pytest.raises(NotReady, match="port 80 is taken"),
        Child("proxy", command, tmp_path) as child,
    ):
        child.wait_until(lambda: False, "it listened")


def test_child_is_stopped_on_context_exit(tmp_path: Path) -> None:
    with Child("sleeper", [sys.executable, "-c", "import time; time.sleep(600)"], tmp_path) as child:
        pid = child.pid
    assert not Path(f"/proc/{pid}").exists()
