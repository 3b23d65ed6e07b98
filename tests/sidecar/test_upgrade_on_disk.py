"""A sidecar of the released version keeps working when this version replaces its files."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.data_plane import resources as make
from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.processes import Child, children, free_port
from tests.support.protocols.otlp import ended, http_collector, values
from tests.support.real_processes.released import released_source
from tests.support.sources import PROJECT, ROOTS
from tests.support.waiting import until

pytestmark = pytest.mark.system

FIRST_SPAN = """
import sys
import sidecar.app, sidecar.export as export, sidecar.telemetry as old
assert "sidecar.spans" not in sys.modules
EndedCall, CallLabels = export.EndedCall, old.Call
print("running", flush=True)
input()
assert export.Export(None, old.Telemetry(), "web", "web-1")._send([{call}], sys.argv[1])
"""


@pytest.fixture
def installed(tmp_path: Path) -> Path:
    """A folder with the released packages. A process that starts in it imports from it."""
    return released_source(tmp_path)


def upgrade(installed: Path) -> None:
    for root in ROOTS:
        shutil.rmtree(installed / root, ignore_errors=True)  # the release has no weft_cli
        (installed / root).symlink_to(PROJECT / root)


def test_previous_release_still_exports_spans_after_files_are_upgraded_on_disk(installed: Path) -> None:
    span = ended()
    call = repr(span).replace(repr(span.call.direction), "old.Direction.OUTBOUND")
    call = call.replace(", trace_state='', grpc_message=''", "")  # the released class lacks these fields
    call = call.replace(f", outcome={span.outcome!r}", "")
    with http_collector() as received:
        command = [sys.executable, "-c", FIRST_SPAN.format(call=call), received.endpoint]
        with Child(command, cwd=installed, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as old:
            assert old.stdout.readline() == b"running\n"
            upgrade(installed)
            said, _ = old.communicate(b"\n", timeout_s=30)
        assert old.exit_code == 0, said
        (sent,) = received.spans()
    assert (sent.name, sent.kind) == ("shop.Orders/Get", sent.SPAN_KIND_CLIENT)
    assert values(sent.attributes)["network.peer.port"] == 21000


async def get(port: int, path: str) -> bytes:
    async with asyncio.timeout(30):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n".encode())
        response = await reader.read()
    writer.close()
    return response


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="the released sidecar cannot run on this Python")
async def test_previous_release_supervisor_starts_new_version_workers(
    installed: Path, tmp_path: Path
) -> None:
    registry, ready = FakeRegistry(), tmp_path / "ready"
    admin, orders = free_port(), free_port()
    registry.set(
        make.proxy(public_port=free_port()), make.upstream(bind_port=orders), make.endpoints(ports=())
    )
    await registry.start()
    flags = [f"--credential={registry.credential_file(tmp_path)}", f"--ready-file={ready}"]
    flags += [f"--admin-address=127.0.0.1:{admin}", "--workers=2", "--drain-timeout=1"]
    old = Child([sys.executable, "-m", "weft", "sidecar", *flags], cwd=installed)
    try:
        await until(ready.exists, "the released sidecar serves")
        upgrade(installed)
        workers = set(children(old.pid))
        assert len(workers) == 2
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        await until(lambda: workers.isdisjoint(children(old.pid)), "the released workers are gone")
        assert b"x-weft-reason: no_instance" in await get(orders, "/")

        async def counted() -> bool:
            return b'reason="no_instance"' in await get(admin, "/metrics")

        await until(counted, "the supervisor shows what a new worker counted")
    finally:
        code = await asyncio.to_thread(old.stop)
        await registry.stop()
    assert code == 0
