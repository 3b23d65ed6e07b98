"""A shortage in the agent is no verdict on a service."""

import asyncio
import errno
import os
import subprocess
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from registry.catalog.tables.checks import CRITICAL, PASSING, Check, CheckDefinition
from registry.local_services import probes
from registry.local_services.alias_permissions import permission_lookup
from registry.local_services.errors import ProbeCannotRun
from registry.local_services.probes import Prober
from registry.local_services.runner import VERDICT_KEPT_S, CheckRunner
from registry.local_services.scripts import ScriptPolicy
from registry.local_services.status import CheckResult
from registry.mesh.absence import is_due_to_absence
from tests.support.control_plane.registry import running_registry
from tests.support.faults.shortage import no_descriptors
from tests.support.processes import free_port
from weft.host import shortage
from weft.kernel.troubles import TROUBLES


def check_of(kind: str, host: str = "127.0.0.1") -> Check:
    address = f"{host}:{free_port()}"
    targets = {
        "http": {"http": f"http://{address}/"},
        "script": {"args": ("true",)},
        "os_service": {"os_service": "web.service"},
    }
    return Check("n", "c", "c", type=kind, definition=CheckDefinition(**targets.get(kind, {kind: address})))


@pytest.mark.parametrize("kind", ["http", "tcp", "udp", "grpc", "h2ping", "script", "os_service"])
async def test_no_kind_of_probe_gives_a_result_without_descriptors(kind):
    check = check_of(kind)
    with no_descriptors(), pytest.raises(ProbeCannotRun, match="Too many open files"):
        await Prober(ScriptPolicy.ALL).probe(check)


@pytest.mark.parametrize("kind", ["http", "tcp", "grpc"])
async def test_descriptors_that_run_out_during_a_probe_give_no_result(kind, monkeypatch):
    check = check_of(kind)
    monkeypatch.setattr(probes, "raise_if_short_of_sockets", lambda: None)
    await Prober().probe(check)  # loads what the probe needs
    with no_descriptors(), pytest.raises(ProbeCannotRun):
        await Prober().probe(check)


@pytest.mark.parametrize("error", [OSError(errno.EAGAIN, "no"), OSError(errno.ENOMEM, "no"), MemoryError()])
async def test_script_that_cannot_be_forked_gives_no_result(error, monkeypatch):
    monkeypatch.setattr(subprocess, "Popen", Mock(side_effect=error))
    with pytest.raises(ProbeCannotRun):
        await Prober(ScriptPolicy.ALL).probe(check_of("script"))


def test_unusable_address_is_a_shortage_only_if_no_port_is_free():
    error = OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    assert not shortage.is_shortage(error)
    with no_descriptors():  # no port can be bound either
        assert shortage.is_shortage(error)


@pytest.mark.parametrize("was", [PASSING, CRITICAL])
async def test_check_keeps_its_status_for_a_time_and_then_counts_like_a_lost_agent(virtual_clock, was):
    results = [CheckResult(was, "probed")]

    async def probe(*_):
        if not results:
            raise ProbeCannotRun("Too many open files")
        return results[0]

    async with running_registry() as client:
        await client.register({"Name": "web", "Check": {"TTL": "1h", "Status": was}})
        log = client.registry.log
        agent = client.registry.agent
        definition = CheckDefinition(tcp="127.0.0.1:1", interval_ms=2000, deregister_critical_after_ms=60_000)
        rights = permission_lookup(log.view, client.registry._token_owner)
        clock = SimpleNamespace(monotonic=asyncio.get_running_loop().time)
        runner = CheckRunner(log, agent, SimpleNamespace(probe=probe), clock, lambda: 0.5, rights)

        def state():
            check = agent.check("service:web")
            reported = [trouble.subject for trouble in TROUBLES.current() if trouble.part == "task"]
            return check.status, is_due_to_absence(check), reported

        try:
            runner._start(
                replace(agent.check("service:web"), type="tcp", definition=definition), is_changed=False
            )
            await asyncio.sleep(5)
            results.clear()
            await asyncio.sleep(VERDICT_KEPT_S - 1)
            assert state() == (was, False, ["health checks: Too many open files"])
            await asyncio.sleep(6)
            assert state()[:2] == (CRITICAL, was == PASSING)
            await asyncio.sleep(70)
            await runner._reap_critical_services()
            results.append(CheckResult(PASSING, "probed"))
            await asyncio.sleep(3)
            assert state() == (PASSING, False, [])
        finally:
            await runner.close()


@pytest.mark.parametrize("was", [PASSING, CRITICAL])
async def test_ttl_that_ends_while_no_report_can_get_in_counts_like_a_lost_agent(
    virtual_clock, was, monkeypatch
):
    open_sockets = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
    monkeypatch.setattr("registry.local_services.runner.raise_if_short_of_sockets", open_sockets)
    async with running_registry() as client:
        await client.register({"Name": "web", "Check": {"TTL": "10s", "Status": was}})
        await asyncio.sleep(25)
        check = client.registry.agent.check("service:web")
        assert (check.status, is_due_to_absence(check)) == (CRITICAL, was == PASSING)
        open_sockets.side_effect = None
        await asyncio.sleep(10)
        assert client.registry.agent.check("service:web").output == "TTL expired"
