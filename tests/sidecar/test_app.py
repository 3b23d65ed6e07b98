"""The life of a sidecar against a registry: start, change, loss, rejection, end. The switch is a record."""

import asyncio
import errno
import json
import random
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from sidecar.app import Sidecar, serve
from sidecar.config.options import SidecarConfig
from sidecar.config.snapshot import Snapshot
from sidecar.control_plane import load_reports
from sidecar.control_plane.identity import TlsContexts
from sidecar.lifecycle.handover import inherit_sockets
from sidecar.lifecycle.sockets import Binder
from sidecar.telemetry.sinks import Sinks
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from tests.support.data_plane import resources as make
from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.identity.pki import Domain
from tests.support.waiting import until
from weft.host.private_socket import handover_socket
from weft.kernel.clock import SystemClock
from weft.kernel.errors import PortTaken
from weft.mesh_client.errors import CredentialRejected, CredentialSuspended


@dataclass
class RecordedSwitch:
    """What the shell told the switch, in order."""

    told: list[Any] = field(default_factory=list)
    snapshot: Snapshot | None = None
    tls: TlsContexts | None = None
    fails: Exception | None = None
    ailing: str = ""  # what is wrong with the application
    finish: asyncio.Event = field(default_factory=asyncio.Event)  # streams that a drain waits for

    def make(
        self, snapshot: Snapshot, tls: TlsContexts, telemetry: Telemetry, sinks: Sinks, _: Binder
    ) -> RecordedSwitch:
        self.snapshot, self.tls = snapshot, tls
        return self

    async def start(self) -> None:
        self.told.append("start")
        if self.fails:
            raise self.fails

    def swap_snapshot(self, snapshot: Snapshot) -> None:
        self.told.append("swap")
        self.snapshot = snapshot

    def rotate_tls(self, tls: TlsContexts) -> None:
        self.told.append("rotate")
        self.tls = tls

    async def drain(self, grace_s: float) -> None:
        self.told.append(("drain", grace_s))
        if grace_s:
            await self.finish.wait()

    def unhealthy_reason(self) -> str:
        return self.ailing

    async def refresh_counters(self) -> None:
        self.told.append("refresh")

    def status(self) -> dict[str, Any]:
        return {"told": list(self.told)}


@dataclass
class Running:
    """One sidecar under test."""

    sidecar: Sidecar
    switch: RecordedSwitch
    task: asyncio.Task[None]
    ready_file: Path

    async def ready(self) -> None:
        await until(lambda: self.ready_file.exists() or self.task.done(), "the sidecar is ready")
        if self.task.done():
            await self.task

    async def get(self, path: str) -> tuple[int, bytes]:
        host, _, port = json.loads(self.ready_file.read_text())["admin"].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
        return int(head.split()[1]), body

    async def told(self, what: Any, times: int = 1) -> None:
        await until(lambda: self.switch.told.count(what) >= times, f"the switch is told {what}")


@pytest.fixture
def start(registry: FakeRegistry, tmp_path: Path) -> Callable[..., Any]:
    @asynccontextmanager
    async def starting(
        switch: RecordedSwitch | None = None,
        state: bool = False,
        drain_s: float = 7.0,
    ) -> AsyncIterator[Running]:
        recorded = switch or RecordedSwitch()
        ready_file = tmp_path / "ready"
        ready_file.unlink(missing_ok=True)
        config = SidecarConfig(
            credential=registry.credential_file(tmp_path),
            state_dir=tmp_path / "state" if state else None,
            ready_file=ready_file,
            drain_timeout_s=drain_s,
        )
        sidecar = Sidecar(config, SystemClock(), random.Random(1), recorded.make)
        running = Running(sidecar, recorded, asyncio.ensure_future(sidecar.run()), ready_file)
        try:
            yield running
        finally:
            recorded.finish.set()
            running.task.cancel()
            await asyncio.gather(running.task, return_exceptions=True)

    return starting


async def test_sidecar_starts_serves_and_drains(start: Callable[..., Any]) -> None:
    async with start() as running:
        await running.ready()
        assert running.switch.told == ["start"]
        assert (await running.get("/ready"))[0] == 200
        signal.raise_signal(signal.SIGTERM)
        await running.told(("drain", 7.0))
        status, body = await running.get("/ready")
        assert (status, json.loads(body)["reason"]) == (503, "draining")
        running.switch.finish.set()
        assert await running.task is None


async def test_calls_during_drain_are_reported(
    start: Callable[..., Any], registry: FakeRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(load_reports, "LAST_REPORT_S", 30)
    registry.pace_ms = 60_000
    async with start() as running:
        await until(lambda: running.sidecar._reporter._stream, "a server observes")
        running.sidecar.stop()
        await running.told(("drain", 7.0))
        running.sidecar._telemetry.series(Direction.OUTBOUND, "web", "orders").ended[OUTCOME[200] - 1] += 3
        running.switch.finish.set()
        await running.task
    assert [it.measurements.calls[0].ended[0].requests for it in registry.heard.observations] == [3]


@pytest.mark.parametrize(("drain_s", "linger_s", "grace_s"), [(0, 0, 5), (7, 0, 7), (0, 60, 60)])
async def test_replaced_sidecar_gets_time_for_accepted_calls(
    start: Callable[..., Any], tmp_path: Path, drain_s: float, linger_s: float, grace_s: float
) -> None:
    async with start(state=True, drain_s=drain_s) as running:
        await running.ready()
        takeover = await asyncio.to_thread(inherit_sockets, handover_socket(tmp_path / "state"))
        takeover.notify_serving(linger_s)
        takeover.close()
        for _, inherited in takeover.sockets:
            inherited.close()
        await until(lambda: running.switch.told[-1][0] == "drain", "it drains")
        assert running.switch.told[-1] == ("drain", grace_s)


async def test_a_second_signal_ends_the_drain(start: Callable[..., Any]) -> None:
    async with start() as running:
        await running.ready()
        signal.raise_signal(signal.SIGTERM)
        await running.told(("drain", 7.0))
        signal.raise_signal(signal.SIGINT)
        assert await running.task is None


async def test_new_trust_bundle_rotates_tls_before_snapshot_swap(
    start: Callable[..., Any], registry: FakeRegistry
) -> None:
    async with start() as running:
        await running.ready()
        registry.push(make.endpoints(ports=(21000,)))
        await running.told("swap")
        assert running.switch.told == ["start", "swap"]
        registry.push(make.bundle(trust_domain="dc2.weft"))
        await running.told("swap", 2)
        registry.push(make.revocations(7, 8))
        await running.told("swap", 3)
        assert running.switch.told[2:] == ["rotate", "swap", "rotate", "swap"]


@pytest.mark.system
async def test_renewed_certificate_rotates_tls_contexts(
    start: Callable[..., Any], registry: FakeRegistry
) -> None:
    registry.leaf_ttl = timedelta(seconds=10)
    async with start() as running:
        await running.ready()
        first = running.switch.tls
        await running.told("rotate")  # due after a third to half of ten seconds
        assert first and running.switch.tls
        assert running.switch.tls.not_after > first.not_after
        assert b"weft_certificate_renewals_total 2.0" in (await running.get("/metrics"))[1]


async def test_sidecar_keeps_serving_while_registry_is_down(
    start: Callable[..., Any], registry: FakeRegistry
) -> None:
    async with start() as running:
        await running.ready()
        assert b"weft_registry_connected 1.0" in (await running.get("/metrics"))[1]
        await registry.stop()

        async def lost() -> bool:
            return b"weft_registry_connected 0.0" in (await running.get("/metrics"))[1]

        await until(lost, "the loss shows")
        assert (await running.get("/ready"))[0] == 200
        await registry.start()
        registry.push(make.endpoints(ports=(21000,)))
        await running.told("swap")


async def test_startup_waits_for_registry(start: Callable[..., Any], registry: FakeRegistry) -> None:
    await registry.stop()
    async with start() as running:
        await until(lambda: running.sidecar._telemetry.certificate_failures, "an attempt fails")
        assert not running.switch.told
        await registry.start()
        await running.ready()


@pytest.mark.invariant("revocation")
async def test_revoked_credential_stops_sidecar_and_clears_state(
    start: Callable[..., Any], registry: FakeRegistry, tmp_path: Path
) -> None:
    """Nothing stays on disk that could serve again."""
    async with start(state=True) as running:
        await running.ready()
        await until(lambda: (tmp_path / "state" / "config").exists(), "the state is saved")
        await registry.revoke()
        with pytest.raises(CredentialRejected, match="register the service again"):
            await running.task
        assert running.switch.told[-1] == ("drain", 0.0)
        assert not list((tmp_path / "state").iterdir())


async def test_sidecar_starts_from_cache_while_registry_is_down(
    start: Callable[..., Any], registry: FakeRegistry
) -> None:
    async with start(state=True) as running:
        await running.ready()
        running.switch.finish.set()
        running.sidecar.stop()
        await running.task
        saved = running.switch.tls
    await registry.stop()
    async with start(state=True) as running:
        await running.ready()
        assert running.switch.told == ["start"]
        assert running.switch.tls and saved
        assert running.switch.tls.not_after == saved.not_after
        assert b"weft_config_index 10.0" in (await running.get("/metrics"))[1]
        assert (await running.get("/ready"))[0] == 200
        await registry.start()
        await running.told("rotate")  # a cached certificate is due at once
        await running.told("swap")


@pytest.fixture
async def successor(registry):
    server = registry.another_server()
    await server.start()
    yield server
    await server.stop()


async def replace_server(old, new, sidecar):
    await until(lambda: old.heard.acks, "the sidecar has subscribed")
    old.announce(old, new)
    await until(lambda: new.address in sidecar._session.learned, "the sidecar knows the new server")
    await old.stop()
    await until(lambda: new.heard.acks, "the sidecar has moved")


async def test_sidecar_follows_a_new_server_also_after_a_restart(start, registry, successor):
    async with start(state=True) as running:
        await replace_server(registry, successor, running.sidecar)
        await running.sidecar._writer.flush()
    async with start(state=True):
        await until(lambda: len(successor.heard.acks) == 2, "the next sidecar has found the new server")


async def test_saved_servers_go_with_a_revoked_credential(start, registry, successor, tmp_path):
    async with start(state=True) as running:
        await replace_server(registry, successor, running.sidecar)
        await successor.revoke()
        with pytest.raises(CredentialRejected):
            await running.task
    assert not list((tmp_path / "state").iterdir())


@pytest.mark.parametrize("has_state", [False, True])
async def test_suspended_sidecar_waits_at_the_servers_that_it_has_learned(
    registry, successor, tmp_path, has_state
):
    state = tmp_path / "state"
    config = SidecarConfig(registry.credential_file(tmp_path), state_dir=state if has_state else None)
    sidecars = []

    def make_sidecar():
        sidecars.append(Sidecar(config, SystemClock(), random.Random(1), RecordedSwitch().make))
        return sidecars[-1]

    task = asyncio.create_task(serve(make_sidecar))
    try:
        await until(lambda: sidecars)
        await replace_server(registry, successor, sidecars[0])
        sidecars[0]._ended.set_exception(CredentialSuspended("suspended"))
        await until(lambda: len(successor.heard.acks) == 2, "the next sidecar has found the new server")
        assert (state / "servers").exists() == has_state
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_a_configuration_for_another_identity_is_refused(
    start: Callable[..., Any], registry: FakeRegistry
) -> None:
    async with start() as running:
        await running.ready()
        other = make.proxy()
        other.proxy.service, other.proxy.spiffe_id = "admin", make.spiffe_id("admin")
        registry.push(other)
        await until(lambda: len(registry.heard.acks) == 2, "it is answered")
        assert "its certificate is for" in registry.heard.acks[1].error
        assert running.switch.told == ["start"]


async def test_bind_failure_stops_sidecar(start: Callable[..., Any]) -> None:
    async with start(RecordedSwitch(fails=PortTaken("127.0.0.1:20000 is taken"))) as running:
        with pytest.raises(PortTaken, match="is taken"):
            await running.task


async def test_config_endpoint_shows_active_config_without_secrets(
    start: Callable[..., Any], registry: FakeRegistry
) -> None:
    async with start() as running:
        await running.ready()
        status, body = await running.get("/config")
        shown = json.loads(body)
        assert status == 200
        assert shown["instance"] == make.WEB_KEY
        assert shown["certificate"]["spiffe_id"] == registry.identity.uri
        assert (
            shown["snapshot"]["targets"][make.target_id("orders")]["instances"][0]["address"]
            == "127.0.0.1:21000"
        )
        assert shown["switch"] == {"told": ["start"]}
        assert registry.secret.encode() not in body and b"PRIVATE" not in body


async def test_expired_certificate_fails_readiness(start: Callable[..., Any], registry: FakeRegistry) -> None:
    async with start() as running:
        await running.ready()
        serving = running.sidecar.serving
        serving.svid = replace(serving.svid, not_after=0.0)
        status, body = await running.get("/ready")
        assert (status, json.loads(body)["reason"]) == (503, "certificate expired")
        assert json.loads(body)["code"] == "certificate_expired"


async def test_unhealthy_app_fails_readiness(start: Callable[..., Any]) -> None:
    async with start() as running:
        await running.ready()
        running.switch.ailing = "application unhealthy: http /health"
        status, body = await running.get("/ready")
        assert (status, json.loads(body)["reason"]) == (503, "application unhealthy: http /health")


async def test_new_root_rotates_tls_contexts(start: Callable[..., Any], registry: FakeRegistry) -> None:
    async with start() as running:
        await running.ready()
        before = running.switch.tls
        registry.push(make.bundle(registry.domain.root_der, Domain(make.TRUST_DOMAIN).root_der))
        await running.told("rotate")
        assert running.switch.tls is not before


async def test_sidecar_replaces_its_certificate_if_that_is_revoked(start, registry):
    """Its credential was suspended and resumed while it had no server."""
    async with start() as running:
        await running.ready()
        serving = running.sidecar.serving
        serial = serving.svid.serial
        registry.push(make.revocations(serial))
        await until(lambda: serving.svid.serial != serial, "a new certificate is in use")


async def test_sidecar_serves_although_its_ready_file_does_not_fit(registry, tmp_path):
    switch = RecordedSwitch()
    config = SidecarConfig(registry.credential_file(tmp_path), ready_file=tmp_path / "ready")
    full = OSError(errno.ENOSPC, "No space left on device")
    with capture_logs() as logs, patch.object(Path, "write_text", side_effect=full):
        task = asyncio.create_task(Sidecar(config, SystemClock(), random.Random(1), switch.make).run())
        await until(lambda: task.done() or any("ready file" in it["event"] for it in logs))
        assert not task.done()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
