"""The supervisor's parts that do IO. test_core.py has its decisions, and tests/e2e/test_run.py the whole."""

import asyncio
import errno
import os
import signal
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from tests.support.processes import Child
from tests.support.waiting import eventually, until
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem, Unavailable
from weft.protocol.readiness import APP_FROZEN, healthy_marker, not_ready_fields
from weft_cli.client.api import ApiClient
from weft_cli.supervisor import process_tree, sidecar_process, tether
from weft_cli.supervisor.application_check import Checks
from weft_cli.supervisor.claim import Claim
from weft_cli.supervisor.core import Core
from weft_cli.supervisor.drain import Drain
from weft_cli.supervisor.health import Health
from weft_cli.supervisor.instance import Instance, Registration
from weft_cli.supervisor.supervisor import InstanceSupervisor, SupervisorSettings

REGISTRATION = Registration(ApiClient("127.0.0.1:1"), Instance("web", "web-1", port=1))


@pytest.fixture
async def sidecar(monkeypatch):
    """A sidecar whose process only sleeps, and has no signal handlers."""
    monkeypatch.setattr(sidecar_process, "own_command", lambda: ("sh", "-c", "exec sleep 600"))
    with closing(sidecar_process.SidecarProcess()) as made:
        made.open()
        yield made
        made.kill()


async def test_sidecar_is_polled_only_while_health_marker_is_missing(sidecar, monkeypatch):
    asked, tasks, well = [], Tasks(), healthy_marker(sidecar.ready_file)
    frozen = {**not_ready_fields(APP_FROZEN), "registry_connected": True}
    monkeypatch.setattr(sidecar_process, "get_admin_json", lambda *_: asked.append(1) or frozen)
    health = Health(REGISTRATION, sidecar, None, core := Core(), asyncio.Lock())
    well.touch()
    tasks.spawn(sidecar.watch_connection(REGISTRATION, None, core), "servers")
    await asyncio.sleep(60.1)
    assert not asked
    well.unlink()
    await until(lambda: sidecar.is_app_frozen)
    assert (await health.check()).note == APP_FROZEN
    well.touch()
    await until(lambda: not sidecar.is_app_frozen)
    await tasks.close()


async def test_sidecar_that_is_frozen_before_it_serves_is_logged_once(sidecar, monkeypatch):
    errors, answers = [], iter([False, False, False, True])
    monkeypatch.setattr(sidecar, "is_serving", lambda: asyncio.sleep(0, next(answers)))
    monkeypatch.setattr(
        sidecar_process, "log", SimpleNamespace(warning=lambda _, error: errors.append(error))
    )
    await sidecar.start(AsyncMock(), (), os.environ)
    sidecar.signal(signal.SIGSTOP)
    eventually(lambda: sidecar.is_frozen, "the process stops")
    await sidecar.wait_until_serving()
    assert errors == ["it is frozen; send it SIGCONT"]


async def test_markers_that_cannot_be_removed_count_for_no_later_sidecar(sidecar, monkeypatch):
    sidecar.ready_file.touch()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", Mock(side_effect=OSError(errno.EROFS, "read-only")))
        sidecar.remove_markers()
    assert not await sidecar.is_serving()
    await sidecar.start(AsyncMock(), (), os.environ)
    assert sidecar.ready_file.parent.is_dir() and not await sidecar.is_serving()


@pytest.mark.parametrize(
    "error", [EnvironmentProblem("no room"), OSError("no file"), RuntimeError("no thread")]
)
async def test_start_of_a_sidecar_is_repeated_only_after_one_has_served(monkeypatch, error):
    monkeypatch.setattr(sidecar_process.SidecarProcess, "start", AsyncMock(side_effect=[error] * 9 + [None]))
    plan = SupervisorSettings((), None, {}, 30.0, None, None, Checks(), lambda *_: None)
    supervisor = InstanceSupervisor(REGISTRATION, plan)
    with pytest.raises(type(error)):
        await supervisor._start_sidecar(None)
    supervisor._core.on_sidecar_serves(is_credential_old=False)
    await supervisor._start_sidecar(None)


async def test_second_signal_does_not_blame_the_sidecar_for_being_slow(sidecar, monkeypatch):
    await sidecar.start(AsyncMock(), (), os.environ)
    monkeypatch.setattr(sidecar._process, "signal", Mock())
    (skip_wait := asyncio.Event()).set()
    with capture_logs() as lines:
        await sidecar.stop(600, skip_wait)
    assert [line["event"] for line in lines] == ["not waiting for the process to stop; killing it"]


@pytest.mark.parametrize("has_handler", [False, True])
async def test_drain_in_an_outage_signals_only_a_sidecar_with_a_handler(sidecar, monkeypatch, has_handler):
    await sidecar.start(AsyncMock(), (), os.environ)
    monkeypatch.setattr(sidecar, "signal", (signals := []).append)
    if has_handler:
        monkeypatch.setattr(sidecar_process, "catches_signal", lambda *_: True)
    monkeypatch.setattr(REGISTRATION, "detect_outage", lambda: Unavailable("no answer"))
    drain = Drain(REGISTRATION, sidecar, core := Core(), Tasks(), 30.0, {})
    drain.skip_wait.set()
    await drain.before_end(stops_application=True)
    assert core.must_turn_callers_away
    assert signals == [signal.SIGUSR1] * has_handler


@pytest.mark.parametrize("missing", ["", "shell", "python"])
def test_watchdog_process_ignores_signals_and_stops_app_when_its_stdin_closes(missing, monkeypatch):
    if missing == "shell":
        monkeypatch.setattr(tether, "SHELL", "/no/sh")
    if missing == "python":  # uninstalled while the application ran
        monkeypatch.setattr(sys, "executable", "/no/python")
    with Child(["sleep", "60"], process_group=0) as application:
        command = tether.command(application.pid, signal.SIGUSR1, 30.0)
        with Child(command, stdin=subprocess.PIPE) as waiting:
            eventually(lambda: is_deaf(waiting.pid), "the tether waits")
            waiting.terminate()
            assert application.exit_code is None
            assert ("python" in Path(f"/proc/{waiting.pid}/exe").readlink().name) == (missing == "shell")
            waiting.communicate()
        assert application.wait(30) == -signal.SIGUSR1


def is_deaf(pid):
    """All signals are also blocked for a moment during exec. Python ignores SIGPIPE only after that."""
    if not process_tree.ignores_signal(pid, signal.SIGPIPE):
        return False
    blocks_all = signal.SIGRTMAX in process_tree._handled_signals(pid)
    return blocks_all or process_tree.ignores_signal(pid, signal.SIGTERM)


async def test_unexpected_error_in_the_start_ends_the_supervisor(monkeypatch):
    monkeypatch.setattr(Claim, "acquire", AsyncMock(side_effect=OSError("cannot fork")))
    plan = SupervisorSettings((), None, {}, 30.0, None, None, Checks(), lambda *_: None)
    with pytest.raises(OSError, match="cannot fork"):
        await asyncio.wait_for(InstanceSupervisor(REGISTRATION, plan).run(), 30)


@pytest.mark.parametrize(
    ("stream_s", "request_s", "serves_s", "refuses_s"),
    [(0, 0, 0, 0.5), (25, 25, 25, 0.5), (600, 0, 30, 0.5), (600, 32, 30, 2), (600, 600, 30, 4)],
)
async def test_sidecar_of_a_unit_accepts_while_it_waits_and_then_stops_soon(
    sidecar, monkeypatch, virtual_clock, stream_s, request_s, serves_s, refuses_s
):
    began, signalled = time.monotonic(), []

    def config(*_):
        now = time.monotonic() - began
        ends = {"oldest_stream_s": stream_s, "oldest_request_s": request_s}
        return {"switch": {name: now + 1 if now < end else 0 for name, end in ends.items()}}

    monkeypatch.setattr("weft_cli.supervisor.drain.get_admin_json", config)
    process = SimpleNamespace(has_ended=False, wait=asyncio.Event().wait, kill=lambda: None)
    process.signal = lambda _: signalled.append(time.monotonic() - began)
    monkeypatch.setattr(sidecar_process, "Child", lambda *_: process)
    await sidecar.start(AsyncMock(), (), {})
    sidecar.ready_file.touch()
    caller = Registration(REGISTRATION.api, Instance("web", "web-1"))
    drain = Drain(caller, sidecar, Core(), Tasks(), 30.0, {})
    await drain.before_end(stops_application=False, may_restart=True)
    await drain.stop_sidecar()
    assert signalled == pytest.approx([serves_s, serves_s + refuses_s], abs=0.3)
