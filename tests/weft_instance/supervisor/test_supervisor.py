"""The supervisor's parts that do IO. test_core.py has its decisions, and tests/e2e/test_run.py the whole."""

import asyncio
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sidecar import app
from sidecar.config.options import MetricsEndpoint, SidecarConfig
from weft.api_client.client import ApiClient, ApiError
from weft.api_client.local_secret import LocalSecret
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem, PortTaken, Unavailable
from weft.protocol.readiness import APP_FROZEN, not_ready_fields
from weft_instance.supervisor import plan
from weft_instance.supervisor.application_check import Checks
from weft_instance.supervisor.claim import Claim
from weft_instance.supervisor.core import STARTS_MAX, Core, HealthResult, Routing
from weft_instance.supervisor.drain import Drain
from weft_instance.supervisor.health import Health
from weft_instance.supervisor.instance import Instance, Registration, Upstream
from weft_instance.supervisor.own_sidecar import OwnSidecar
from weft_instance.supervisor.routing import fetch_routing
from weft_instance.supervisor.supervisor import InstanceSupervisor

REGISTRATION = Registration(ApiClient("127.0.0.1:1"), Instance("web", "web-1", port=1))
SETTINGS = plan.Settings(SidecarConfig(), Checks())


class Played:
    """Stands for `app.Sidecar`. It ends at its second `stop`, and `stops` has their times."""

    def __init__(self):
        self.stops = []
        self.serving = Mock(snapshot=None)
        self.pages = SimpleNamespace(readiness=dict)
        self._ended = asyncio.Event()

    @property
    def is_stopping(self):
        return bool(self.stops)

    def stop(self):
        self.stops.append(time.monotonic())
        if self.stops[1:]:
            self._ended.set()

    async def run(self):
        await self._ended.wait()


@pytest.fixture
def played(monkeypatch):
    monkeypatch.setattr(app, "make_sidecar", lambda *_: made)
    return (made := Played())


@pytest.fixture
async def sidecar(played):
    made = OwnSidecar(Mock())
    made.start(Mock(), SETTINGS.sidecar)
    made.on_serving("")
    yield made
    await made.stop(0, asyncio.Event())


async def test_application_that_the_sidecar_finds_frozen_fails_its_check(sidecar, played):
    played.pages.readiness = lambda: not_ready_fields(APP_FROZEN)
    assert (await Health(REGISTRATION, sidecar, None, Core(), asyncio.Lock()).check()).note == APP_FROZEN


@pytest.mark.parametrize(
    "error", [EnvironmentProblem("no room"), OSError("no file"), RuntimeError("no thread")]
)
async def test_start_of_a_sidecar_is_repeated_only_after_one_has_served(error):
    start = AsyncMock(side_effect=[error] * 9 + [None])
    supervisor = InstanceSupervisor(REGISTRATION, SETTINGS)
    with pytest.raises(type(error)):
        await supervisor._keep_trying(start, "it fails")
    supervisor._core.on_sidecar_serves(is_credential_old=False)
    await supervisor._keep_trying(start, "it fails")


def test_status_blames_the_application_only_for_its_own_check():
    supervisor = InstanceSupervisor(REGISTRATION, SETTINGS)
    core = supervisor._core
    core.on_sidecar_serves(is_credential_old=False)
    core.on_check(HealthResult(is_healthy=False, note="nothing listens"), 0.0, is_due_to_load=False)
    supervisor._publish()
    assert not supervisor._full_status().is_fault_of_mesh
    core.on_restart_failed("permission denied", is_refusal=True)
    supervisor._publish()
    assert supervisor._full_status().is_fault_of_mesh


@pytest.mark.parametrize(
    "error", [Unavailable("no answer"), ApiError(403, "denied"), ApiError(404, "no path")]
)
def test_registry_that_does_not_tell_says_nothing_against_the_instance(monkeypatch, error):
    monkeypatch.setattr(ApiClient, "get", Mock(side_effect=error))
    assert fetch_routing(REGISTRATION, "dc1/n1/web-1") == Routing()


async def test_first_start_ends_with_the_error_of_its_last_sidecar(played):
    played.run = AsyncMock(side_effect=PortTaken("the port is taken"))
    supervisor = InstanceSupervisor(REGISTRATION, SETTINGS)
    with pytest.raises(PortTaken):
        await supervisor._supervise_sidecar(AsyncMock(is_old=False))
    assert played.run.await_count == STARTS_MAX


async def test_second_signal_cuts_the_sidecars_drain_short(sidecar, played):
    (skip_wait := asyncio.Event()).set()
    await sidecar.stop(600, skip_wait)
    assert played.stops[1] - played.stops[0] < 1 and not sidecar.is_serving


async def test_drain_in_an_outage_turns_callers_away(sidecar, played, monkeypatch):
    monkeypatch.setattr(REGISTRATION, "detect_outage", lambda: Unavailable("no answer"))
    played.serving.switch = None
    drain = Drain(REGISTRATION, sidecar, core := Core(), Tasks(), 30.0)
    drain.skip_wait.set()
    await drain.for_application(for_good=True, on_begin=lambda: None)
    assert core.must_turn_callers_away and played.serving.turn_callers_away.called
    assert core.status() == ("stopping", "")


async def test_unexpected_error_in_the_start_ends_the_supervisor(monkeypatch):
    monkeypatch.setattr(Claim, "acquire", AsyncMock(side_effect=OSError("cannot fork")))
    with pytest.raises(OSError, match="cannot fork"):
        await asyncio.wait_for(InstanceSupervisor(REGISTRATION, SETTINGS).run(), 30)


@pytest.mark.parametrize(
    ("stream_s", "request_s", "serves_s", "refuses_s"),
    [(0, 0, 0, 0.5), (25, 25, 25, 0.5), (600, 0, 30, 0.5), (600, 32, 30, 2), (600, 600, 30, 4)],
)
async def test_sidecar_of_a_unit_accepts_while_it_waits_and_then_stops_soon(
    sidecar, played, virtual_clock, stream_s, request_s, serves_s, refuses_s
):
    began = time.monotonic()

    def status():
        now = time.monotonic() - began
        ends = {"oldest_stream_s": stream_s, "oldest_request_s": request_s}
        return {name: now + 1 if now < end else 0 for name, end in ends.items()}

    played.serving.switch.status = status
    drain = Drain(Registration(REGISTRATION.api, Instance("web", "web-1")), sidecar, Core(), Tasks(), 30.0)
    await drain.before_end(may_restart=True)
    await drain.stop_sidecar()
    assert [at - began for at in played.stops] == pytest.approx([serves_s, serves_s + refuses_s], abs=0.3)


@pytest.mark.parametrize(("file", "followed"), [("/etc/web.token", True), ("/dev/fd/63", False)])
def test_plan_reaches_the_proxy_whole(file, followed):
    api = ApiClient("https://vm1:8501", "secret", "/ca.pem", cluster="east")
    api.token_file = Path(file)
    api.local_secret = LocalSecret("web")
    instance = Instance("web", "web-1", 80, upstreams=(Upstream("db", 5432),), meta=(("a", "b"),))
    config = SidecarConfig(state_dir=Path("state"), app_metrics=MetricsEndpoint(80, "/metrics"))
    settings = plan.Settings(config, Checks("/up", public_ports=frozenset([80])), "", {80: "env:PORT"}, 7)
    client, *rest = plan.decode(plan.encode(api, instance, settings))
    assert rest == [instance, settings]
    assert (client.environment(), client.cluster, client.local_secret.entry) == (
        api.environment(),
        "east",
        "web",
    )
    assert client.token_file == (api.token_file if followed else None)
