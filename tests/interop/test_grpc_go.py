"""grpc-go on both ends, with a pair of sidecars between them: it sends a PING with nearly every message.

Each sequential call and each part of an upload makes it probe the bandwidth, so a sidecar that counts PINGs
takes it for a flood.
"""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tests.support.plugins.external_programs import find
from tests.support.processes import free_port, wait_for_port
from tests.support.real_processes.dev_mesh import HOST, DevMesh, Member

pytestmark = pytest.mark.peer("grpc-go-client", "grpc-go-server")

MIB = 1024 * 1024
DEADLINE_S = 400
LOST = re.compile(r"soak test (?:ran|successes): (\d+) / \d+ iterations\. [Tt]otal failures: (\d+)")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    mesh = DevMesh(tmp_path_factory.mktemp("mesh"))
    try:
        yield mesh
    finally:
        ended = mesh.close()
    assert [name for name in ended if "sidecar" in name or "registry" in name] == []  # the others just die


@pytest.fixture(scope="module")
def caller(mesh: DevMesh) -> Member:
    """A caller's instance, whose sidecar leads to a server of grpc-go behind another one."""
    port = free_port()
    child = mesh.processes.start("server", [find("grpc-go-server") or "", f"--port={port}"])
    wait_for_port(child, port)
    server = mesh.add("server", app_port=port)
    caller = mesh.add("caller", upstreams=[server.service], app_port=free_port())
    mesh.registry.intend(caller.service, server.service, "allow")
    mesh.wait(server, caller)
    return caller


def calls(caller: Member, count: int, log: Path) -> None:
    """Makes so many calls, one after the other. None may fail."""
    (upstream,) = caller.upstreams.values()
    with log.open("w") as output:  # a line for each call
        code = subprocess.run(
            [
                find("grpc-go-client") or "", f"--server_host={HOST}", f"--server_port={upstream}",
                "--test_case=rpc_soak", f"--soak_iterations={count}", "--soak_max_failures=0",
                f"--soak_overall_timeout_seconds={DEADLINE_S}", "--soak_request_size=100",
                "--soak_response_size=100", "--soak_per_iteration_max_acceptable_latency_ms=20000",
            ],
            stderr=output,
            timeout=DEADLINE_S + 10,
        ).returncode  # fmt: skip
    text = log.read_text()
    ended = LOST.search(text)
    assert ended and ended.groups() == (str(count), "0"), [
        line for line in text.splitlines() if "succeeded" not in line
    ][:10]
    assert code == 0


def number(value: int) -> bytes:
    """A varint of protobuf."""
    return bytes((value,)) if value < 128 else bytes((value & 127 | 128,)) + number(value >> 7)


def field(at: int, payload: bytes) -> bytes:
    """A field of protobuf that has a length."""
    return number(at << 3 | 2) + number(len(payload)) + payload


def upload(caller: Member, mib: int) -> None:
    """Streams so much to the server, which says how much it got."""
    message = field(1, field(2, bytes(MIB)))  # StreamingInputCallRequest.payload.body
    (upstream,) = caller.upstreams
    with grpc.insecure_channel(caller.to(upstream)) as channel:
        call = channel.stream_unary("/grpc.testing.TestService/StreamingInputCall")
        answer = call(iter([message] * mib), timeout=DEADLINE_S)
    assert answer == b"\x08" + number(mib * MIB)  # aggregated_payload_size


def test_grpc_go_calls_and_uploads_succeed_through_sidecars(caller: Member, tmp_path: Path) -> None:
    calls(caller, 1000, tmp_path / "log")
    upload(caller, 100)


@pytest.mark.long
def test_heavy_call_load_and_long_uploads_all_succeed(caller: Member, tmp_path: Path) -> None:
    for _ in range(5):
        calls(caller, 20_000, tmp_path / "log")
    for _ in range(10):
        upload(caller, 200)
