"""`weft tap` against real sidecars."""

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.pairs import Pair
from tests.support.forking import WEFT
from tests.support.processes import Child
from tests.support.protocols.grpc_matrix import connect
from tests.support.real_processes.dev_mesh import DevMesh, in_thread
from tests.support.real_processes.matrix_app import SERVICE
from tests.support.waiting import until

TIMEOUT_S = 60


@contextmanager
def tapping(mesh: DevMesh, *arguments: str) -> Iterator[Tap]:
    command = [*WEFT, "tap", *arguments, "--http-addr", mesh.registry.http]
    with Child(command, graceful=False, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        yield Tap(process)


class Tap:
    """A running command, and what it has said."""

    def __init__(self, process: Child) -> None:
        self.process = process
        self.lines: list[str] = []
        self.told: list[str] = []
        self._readers = [
            threading.Thread(target=to.extend, args=(stream,), daemon=True)
            for stream, to in ((process.stdout, self.lines), (process.stderr, self.told))
        ]
        for reader in self._readers:
            reader.start()

    async def ended(self) -> int:
        """Its exit code, once its last lines are read."""
        for reader in self._readers:
            await in_thread(reader.join, TIMEOUT_S)
        return int(await in_thread(self.process.wait, TIMEOUT_S))


async def test_tap_prints_requests_as_they_complete(mesh: DevMesh, pair: Pair) -> None:
    filters = ("--method", "Name", "--from", "client", "--limit", "3")
    with tapping(mesh, pair.server.service, *filters) as tap:
        await until(lambda: "tapping 1 sidecar of matrix\n" in tap.told, "the sidecar is asked", TIMEOUT_S)
        async with connect(pair.target) as client:

            async def over() -> bool:
                await client.name()
                return tap.process.exit_code is not None

            await until(over, "three were enough", TIMEOUT_S)
        assert await tap.ended() == 0
    assert len(tap.lines) == 3
    for line in tap.lines:
        assert f"  client -> matrix  POST /{SERVICE}/Name  200  OK  " in line, line
    assert tap.told[-1].startswith("3 requests")


async def test_tap_filters_requests_and_redacts_secrets(mesh: DevMesh, pair: Pair) -> None:
    arguments = ("--status", "UNIMPLEMENTED", "--limit", "1", "--format", "json")
    with tapping(mesh, pair.server.service, *arguments) as tap:
        await until(lambda: tap.told, "the sidecar is asked", TIMEOUT_S)
        async with connect(pair.target) as client:
            nowhere = client.channel.unary_unary("/no.Such/Method")

            async def over() -> bool:
                await client.name()
                code = await nowhere(b"", metadata=(("authorization", "Bearer s3cret"),)).code()
                return code.name == "UNIMPLEMENTED" and tap.process.exit_code is not None

            await until(over, "one was enough", TIMEOUT_S)
        assert await tap.ended() == 0
    (line,) = tap.lines
    told = json.loads(line)
    assert (told["path"], told["grpc_status"], told["direction"]) == ("/no.Such/Method", 12, "inbound")
    assert dict(told["headers"])["authorization"] != "Bearer s3cret"
    assert "s3cret" not in line
    assert told["sidecar"].endswith("/matrix-1-sidecar-proxy") or told["sidecar"].endswith("/matrix-1")
