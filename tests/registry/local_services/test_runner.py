"""The check runner where time passes: removal of services that stay critical."""

import asyncio
import json
import os
import random
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.catalog.tables.checks import CRITICAL, PASSING, CheckDefinition
from registry.local_services.alias_permissions import permission_lookup
from registry.local_services.last_run import NAME
from registry.local_services.probes import Prober
from registry.local_services.runner import CheckRunner
from registry.local_services.status import CheckResult
from registry.mesh.absence import is_due_to_absence
from tests.support.control_plane.registry import Client, running_registry
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.clock import SystemClock
from weft.protocol.supervised import APPLICATION_CHECK, DRAIN_REASON


class Shifted(SystemClock):
    by_s = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.by_s


async def test_service_is_deregistered_after_staying_critical_past_timeout(client: Client) -> None:
    """DeregisterCriticalServiceAfter: reference 7.1."""
    check = {"TTL": "1h", "DeregisterCriticalServiceAfter": "90s"}
    await client.register({"Name": "doomed", "Check": check, "Connect": {"SidecarService": {}}})
    await client.register({"Name": "healthy", "Check": check | {"Status": "passing"}})
    await client.register({"Name": "patient", "Check": {"TTL": "1h"}})
    clock, prober = Shifted(), Prober()
    log, agent = client.registry.log, client.registry.agent
    runner = CheckRunner(
        log, agent, prober, clock, lambda: 0.5, permission_lookup(log.view, client.registry._token_owner)
    )
    try:
        runner.sync()
        clock.by_s = 80
        await runner._reap_critical_services()
        assert "doomed" in await client.get("/v1/agent/services")
        clock.by_s = 100
        await runner._reap_critical_services()
        assert set(await client.get("/v1/agent/services")) == {"healthy", "patient"}
    finally:
        await runner.close()


async def test_only_operators_maintenance_keeps_a_supervised_instance_registered(client: Client) -> None:
    log, agent = client.registry.log, client.registry.agent
    for name, check_name, reason in (
        ("kept", APPLICATION_CHECK, "bad disk"),
        ("drained", APPLICATION_CHECK, DRAIN_REASON),
        ("unsupervised", "own check", "bad disk"),
    ):
        check = {"Name": check_name, "TTL": "1h", "DeregisterCriticalServiceAfter": "90s"}
        await agent.register(json.dumps({"Name": name, "Check": check}).encode(), UNRESTRICTED)
        await agent.set_service_maintenance(name, True, reason, UNRESTRICTED)
    clock, lookup = Shifted(), permission_lookup(log.view, client.registry._token_owner)
    runner = CheckRunner(log, agent, Prober(), clock, lambda: 0.5, lookup)
    try:
        runner.sync()
        clock.by_s = 100
        await runner._reap_critical_services()
        assert [row.id for row in agent.services()] == ["kept"]
        await agent.set_service_maintenance("kept", False, "", UNRESTRICTED)
        await runner._reap_critical_services()
        assert agent.services() == ()
    finally:
        await runner.close()


async def test_check_runner_corrects_stale_status_written_by_reregistration(client: Client) -> None:
    """A registration carries the status that it read, which may be older than the runner's last write."""
    sidecar = {"SidecarService": {"Check": {"AliasService": "web"}}}
    await client.register({"Name": "web", "Check": {"TTL": "1h", "Status": PASSING}, "Connect": sidecar})
    agent, alias = client.registry.agent, "service:web-sidecar-proxy"

    async def alias_passes() -> bool:
        return agent.check(alias).status == PASSING

    await until(alias_passes, "the alias passes")
    await agent.set_status(agent.check(alias), CRITICAL, "")
    await until(alias_passes, "the alias passes again")
    await agent.set_status(agent.check("service:web"), CRITICAL, "")
    await client.put("/v1/agent/check/pass/service:web")
    assert agent.check("service:web").status == PASSING


async def test_ttl_that_expired_during_downtime_is_critical_on_start(tmp_path: Path) -> None:
    file = tmp_path / NAME
    async with running_registry(data_dir=tmp_path) as client:
        for name, ttl in (("short", "30s"), ("long", "1h")):
            await client.register({"Name": name, "Check": {"TTL": ttl, "Status": PASSING}})
        await until(file.exists)
    ended_at = file.stat().st_mtime
    os.utime(file, (ended_at - 60, ended_at - 60))
    async with running_registry(data_dir=tmp_path) as client:

        async def status(name: str) -> str:
            return (await client.get("/v1/agent/checks"))[f"service:{name}"]["Status"]

        async def is_critical() -> bool:
            return await status("short") == CRITICAL

        await until(is_critical, "the short heartbeat has run out")
        assert await status("long") == PASSING
        await client.put("/v1/agent/check/pass/service:short")
        assert await status("short") == PASSING


@pytest.mark.parametrize("was", [PASSING, CRITICAL])
async def test_downtime_leaves_a_ttl_check_unknown_for_one_ttl(virtual_clock, was) -> None:
    async with running_registry() as client:
        await client.register({"Name": "web", "Check": {"TTL": "1h", "Status": was}})
        log, agent, prober = client.registry.log, client.registry.agent, Prober()
        short = replace(agent.check("service:web"), definition=CheckDefinition(ttl_ms=5000))
        rights = permission_lookup(log.view, client.registry._token_owner)
        runner = CheckRunner(log, agent, prober, SystemClock(), lambda: 0.5, rights, away_s=60)
        try:
            runner._start(short, is_changed=False)
            for pause_s, is_unknown in (4, was == PASSING), (2, False):
                await asyncio.sleep(pause_s)
                found = agent.check("service:web")
                assert (found.status, is_due_to_absence(found)) == (CRITICAL, is_unknown)
        finally:
            await runner.close()


async def test_a_changed_check_is_probed_at_once(client: Client) -> None:
    """Patroni changes its check from /replica to /primary, and DNS waits for the verdict."""
    probed = []

    class Listing(Prober):
        async def probe(self, check, hosts):
            probed.append(check.definition.interval_ms)
            return CheckResult(PASSING, "")

    log, agent = client.registry.log, client.registry.agent
    rights = permission_lookup(log.view, client.registry._token_owner)
    runner = CheckRunner(log, agent, Listing(), SystemClock(), lambda: 3600.0, rights)  # an hour's pause
    target = f"127.0.0.1:{free_port()}"

    async def is_probed() -> bool:
        return bool(probed)

    try:
        for interval in ("5s", "6s"):
            await client.register({"Name": "db", "Check": {"TCP": target, "Interval": interval}})
            runner.sync()
        await until(is_probed, "the changed check is probed")
        assert probed == [6000]
    finally:
        await runner.close()


@pytest.mark.parametrize(("checks", "are_together"), [(5, True), (6, False)])
async def test_check_probes_run_together_when_few_and_are_staggered_when_many(
    client: Client, checks: int, are_together: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, probed = asyncio.get_running_loop().time, []

    class Timing(Prober):
        async def probe(self, check, hosts):
            probed.append(now())
            return CheckResult(PASSING, "")

    log, agent = client.registry.log, client.registry.agent
    check = {"TCP": f"127.0.0.1:{free_port()}", "Interval": "1s", "Status": PASSING}
    monkeypatch.setattr(Prober, "probe", AsyncMock(return_value=CheckResult(PASSING, "")))  # the server's own
    monkeypatch.setattr("registry.local_services.runner.TOGETHER_CHECKS_MAX", 5)
    await client.register({"Name": "web", "Checks": [check] * checks})
    rights = permission_lookup(log.view, client.registry._token_owner)
    runner = CheckRunner(log, agent, Timing(), SystemClock(), random.Random(1).random, rights)
    try:
        runner.sync()
        await asyncio.sleep(3)
        probed.clear()
        await asyncio.sleep(2)
    finally:
        await runner.close()
    assert len(probed) == pytest.approx(2 * checks, abs=1)
    assert (probed[checks - 1] - probed[0] < 0.2) == are_together


async def test_sidecar_check_seldom_connects_and_still_notices_a_closed_port_at_once(
    client: Client, virtual_clock
) -> None:
    connections, agent, check = [], client.registry.agent, "service:web-sidecar-proxy:1"

    def accept(_reader, writer):
        connections.append(writer.close())

    async with await asyncio.start_server(accept, "127.0.0.1", port := free_port()):
        await client.register({"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Port": port}}})
        await until(lambda: agent.check(check).status == PASSING, "the check passes")
        await asyncio.sleep(32)
        assert len(connections) == 4
        assert agent.check(check).status == PASSING
    with virtual_clock.within(2):
        await until(lambda: agent.check(check).status == CRITICAL, "the check fails")
