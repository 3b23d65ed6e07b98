"""An idle sidecar sleeps."""

import asyncio
import random
import subprocess
import sys

import pytest

from sidecar.control_plane.load_reports import LoadReporter
from sidecar.telemetry.access_log import AccessLog
from sidecar.telemetry.sinks import Sinks
from sidecar.telemetry.stats import Telemetry
from tests.support.virtual_time import VirtualClock
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.pb.mesh.v1.observe_pb2 import ObservationRequest


class PacingServer:
    async def observe(self, observations, on_request):
        on_request(ObservationRequest(pace={"period_ms": 1000}))
        async for _ in observations:
            pass


@pytest.mark.usefixtures("service")
async def test_idle_sidecar_wakes_once_per_second(tmp_path, monkeypatch):
    tasks, telemetry, sleeps, jump = Tasks(), Telemetry(), [], VirtualClock.jump
    for work in (
        AccessLog(Sinks(telemetry, SystemClock()).log, telemetry).run(),
        LoadReporter(PacingServer(), telemetry, None, random.Random(1), None).run(),
    ):
        await asyncio.sleep(0.23)
        tasks.spawn(work, "periodic")
    await asyncio.sleep(3)
    monkeypatch.setattr(VirtualClock, "jump", lambda clock, by_s: (sleeps.append(by_s), jump(clock, by_s)))
    await asyncio.sleep(20)
    await tasks.close()
    assert 20 <= sum(it > 0.002 for it in sleeps) <= 22


@pytest.mark.system
@pytest.mark.parametrize(
    ("modules", "unused"),
    [
        (
            "weft_cli.commands.sidecar, sidecar.app, sidecar.gateways.roles",
            "aiohttp dns http.server jwt msgspec opentelemetry registry requests yaml",
        ),
        (
            "weft_cli.commands.sidecar, weft_instance.supervisor.main",
            "aiohttp dns http.server jwt opentelemetry registry requests yaml",
        ),
        (
            "weft_cli.commands.run, weft_cli.commands.run_launch",
            "aiohttp cryptography google.protobuf grpc registry sidecar.app uvloop yaml",
        ),
    ],
    ids=["sidecar", "supervisor", "run"],
)
def test_sidecar_imports_no_unused_large_package(modules, unused):
    code = f"import sys, {modules}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert not set(unused.split()) & set(loaded)
