"""A supervisor that cannot reach the registry tells the callers through its sidecar."""

import asyncio
import os
import signal
from types import SimpleNamespace

import pytest

from tests.weft_cli.supervisor.test_supervisor import PLAN
from weft.kernel.aio import Tasks
from weft.kernel.errors import Unavailable
from weft_cli.client.api import ApiClient
from weft_cli.supervisor.application_check import HealthResult
from weft_cli.supervisor.instance import Instance, Registration
from weft_cli.supervisor.supervisor import InstanceSupervisor


@pytest.fixture
async def running(virtual_clock):
    registration = Registration(ApiClient("127.0.0.1:1"), Instance("web", "web-1", port=1))
    registration.detect_outage = lambda: Unavailable("no answer")
    made = InstanceSupervisor(registration, PLAN)
    made._is_ready, made.signals = True, []
    made._sidecar._process = SimpleNamespace(pid=os.getpid(), signal=made.signals.append)
    before = signal.signal(signal.SIGUSR1, lambda *_: None)
    yield made
    signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("is_healthy", [True, False])
@pytest.mark.parametrize("error", ["", "no answer"])
async def test_callers_are_warned_of_a_failing_check_that_cannot_be_reported(running, is_healthy, error):
    running._verdict, running._health.report_error, tasks = HealthResult(is_healthy), error, Tasks()
    tasks.spawn(running._warn_callers_loop(), "callers")
    await asyncio.sleep(3)
    await tasks.close()
    assert {*running.signals} == ({signal.SIGUSR1} if error and not is_healthy else set())


async def test_sidecar_without_a_handler_gets_no_signal(running):
    signal.signal(signal.SIGUSR1, signal.SIG_DFL)
    running._sidecar.turn_callers_away()
    assert not running.signals


async def test_callers_are_warned_before_the_application_stops(running):
    await running._drain.before_end(stops_application=True)
    assert running.signals == [signal.SIGUSR1]
