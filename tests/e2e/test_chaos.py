"""`weft chaos` against real sidecars: what it does, and that it always ends."""

import re

import grpc
import pytest

from tests.e2e.pairs import becomes, pair, status, weft
from tests.support.protocols.grpc_matrix import connect
from tests.support.real_processes.dev_mesh import DevMesh, in_thread
from tests.support.waiting import until


async def test_experiment_start_and_stop_take_effect_promptly(mesh: DevMesh) -> None:
    _, caller = await pair(mesh, "brittle", "prober")
    what = ("--abort", "RESOURCE_EXHAUSTED", "--from", "prober")
    async with connect(caller.to("brittle")) as client:
        await becomes(client, grpc.StatusCode.OK)
        assert "Started the experiment exp1 on brittle. It ends at " in await weft(
            mesh, "chaos", "start", "brittle", "--name", "exp1", *what
        )
        await becomes(client, grpc.StatusCode.RESOURCE_EXHAUSTED)
        listed = await weft(mesh, "chaos", "list")
        assert "aborts 100 % of the requests with RESOURCE_EXHAUSTED, if the caller is prober" in listed
        explained = await weft(mesh, "explain", "prober", "brittle", "--grpc", "a.B/C")
        assert "exp1 hits 100 % of requests with status 429 (gRPC 8)  [experiment exp1]" in explained
        assert await weft(mesh, "chaos", "stop", "--all") == "Stopped the experiment exp1.\n"
        await becomes(client, grpc.StatusCode.OK)
    assert "Reason: stopped.\n" in await weft(mesh, "chaos", "status", "exp1")


async def test_experiment_affects_only_matching_calls(mesh: DevMesh) -> None:
    """Another caller, another method, another header: nothing is done to them."""
    server, caller = await pair(mesh, "choosy", "chooser")
    for name, what in (
        ("exp1", ("--from", "somebody-else")),
        ("exp2", ("--grpc", "other.Service/Method")),
        ("exp3", ("--header", "x-chaos=1")),
        ("exp4", ("--path", "/other")),
    ):
        await weft(mesh, "chaos", "start", "choosy", "--name", name, "--reset", *what)
    await weft(mesh, "chaos", "start", "choosy", "--name", "exp5", "--delay", "1ms..2ms")
    try:
        async with connect(caller.to("choosy")) as client:

            async def delayed() -> bool:
                await client.name()
                return bool(await in_thread(server.metric, "weft_injected_faults_total"))

            await until(delayed, "the last of them is in force, and so are the others")
            assert {await status(client) for _ in range(20)} == {grpc.StatusCode.OK}
    finally:
        await weft(mesh, "chaos", "stop", "--all")


async def test_experiment_stops_on_real_application_errors(mesh: DevMesh) -> None:
    """Failures on purpose end nothing; those of the application do, and the leader says why."""
    server, caller = await pair(mesh, "watched", "watcher")
    begin = ("chaos", "start", "watched", "--name", "exp6", "--abort", "503", "--percent", "50",
             "--stop-if", "error-rate>20%")  # fmt: skip
    async with connect(caller.to("watched")) as client:
        await weft(mesh, *begin)

        async def judged() -> bool:
            for _ in range(20):
                await status(client)
            return "error-rate of watched is " in await weft(mesh, "chaos", "status", "exp6")

        await until(judged, "the leader has measurements of it")
        told = await weft(mesh, "chaos", "status", "exp6")
        assert "running" in told and "error-rate of watched is 0% (limit: error-rate>20%)" in told, told
        await in_thread(mesh.kill, server.app)

        async def ended() -> bool:
            for _ in range(20):
                await status(client)
            told = await weft(mesh, "chaos", "status", "exp6")
            # Once the instance is critical, only its callers see the failures.
            return bool(re.search("Reason: error-rate of watched (as its callers saw it )?is ", told))

        await until(ended, "the failures of the application end it")


async def test_experiment_expires_while_registry_is_down(tmp_path_factory: pytest.TempPathFactory) -> None:
    """The sidecar holds the end: the registry is killed while the experiment runs."""
    mesh = await in_thread(DevMesh, tmp_path_factory.mktemp("abandoned"))
    try:
        _, caller = await pair(mesh, "orders", "web")
        async with connect(caller.to("orders")) as client:
            await weft(mesh, "chaos", "start", "orders", "--abort", "503", "--for", "10s")
            await becomes(client, grpc.StatusCode.UNAVAILABLE)
            await in_thread(mesh.kill, mesh.dev)
            assert await status(client) is grpc.StatusCode.UNAVAILABLE, "it goes on, until its end"
            await becomes(client, grpc.StatusCode.OK)
    finally:
        unclean = await in_thread(mesh.close)
    assert unclean == []
