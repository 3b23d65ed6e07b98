"""The application is asked by its own sidecar, and peers are sent elsewhere while it is not well."""

import asyncio
import dataclasses

import pytest

from sidecar.config.snapshot import AppPolicy
from sidecar.config.traffic import HealthCheck, ProbeKind
from tests.sidecar.proxy.engine_with_peers import health
from tests.support.data_plane.proxy_engines import EngineMesh, outbound_port
from tests.support.data_plane.scripted import Calls, Peer, get, grpc, serves, silent, status_of
from tests.support.data_plane.service import Service
from tests.support.faults.shortage import no_descriptors
from tests.support.protocols.wire import dial
from tests.support.waiting import until

REFUSED_STREAM = 7


def check(kind: ProbeKind = ProbeKind.HTTP, **settings: float) -> HealthCheck:
    what = {ProbeKind.HTTP: "/health", ProbeKind.GRPC: "s", ProbeKind.TCP: ""}[kind]
    return HealthCheck(kind, what, 0.02, **{"timeout_s": 5.0, **settings})  # type: ignore[arg-type]


@pytest.mark.parametrize("kind", [ProbeKind.HTTP, ProbeKind.GRPC])
async def test_requests_are_refused_while_app_is_unhealthy(service: Service, kind: ProbeKind) -> None:
    well = [False]
    service.app.answer = health(well, kind, 0)
    service.change(app_policy=AppPolicy(checks=(check(kind),)))
    calls = await service.caller()
    await until(service.engine.unhealthy_reason, "it is found out")
    asked = len(service.app.seen)
    for fields in (get(), grpc()):
        assert (await calls.make(fields)).reset == REFUSED_STREAM  # nothing was done: safe to send elsewhere
    assert not any(head[":path"] in ("/", "/s/m") for head in service.app.heads[asked:])
    series = service.engine.telemetry.all_series.values()
    assert sum(it.errors.get("app_unhealthy", 0) for it in series) == 2
    well[0] = True
    await until(lambda: not service.engine.unhealthy_reason(), "it is well again")
    assert status_of(await calls.make(get())) == "0"


async def test_callers_fail_over_from_unhealthy_app_without_errors(mesh: EngineMesh) -> None:
    """The instance's sidecar tells a new caller before its first call."""
    well = [[False], [True]]
    apps = [await Peer(mesh, health(it, ProbeKind.HTTP, n), plain=True).start() for n, it in enumerate(well)]
    engines = []
    for app in apps:
        snapshot = mesh.snapshot("orders")
        address = dataclasses.replace(snapshot.inbound.app, port=app.port)
        policy = AppPolicy(checks=(check(),))
        inbound = dataclasses.replace(snapshot.inbound, app=address, app_policy=policy)
        engines.append(await mesh.engine(dataclasses.replace(snapshot, inbound=inbound)))
    await until(engines[0].unhealthy_reason, "the first is found out")
    web = await mesh.engine(mesh.snapshot("web", upstreams=[mesh.upstream("orders", engines)]))
    wire = await dial(outbound_port(web))
    calls = Calls(wire)
    assert {heard.data for heard in [await calls.make(grpc()) for _ in range(60)]} == {b"1"}
    (pool,) = web.pools.values()
    assert [it["state"] for it in pool.status()["instances"]] == ["check_failed", "serving"]
    assert not pool.series.retries
    wire.close()
    for app in apps:
        app.close()


async def test_open_streams_continue_while_app_is_unhealthy(service: Service) -> None:
    service.app.answer = silent
    calls = await service.caller()
    sid = calls.begin(grpc())
    behind = await service.app.wire()
    await behind.asked(1)
    service.change(app_policy=AppPolicy(checks=(check(timeout_s=0.05),)))
    await until(service.engine.unhealthy_reason, "it is found out")
    serves("late")(behind, behind.requests()[0])
    assert (await calls.wire.over(sid)).data == b"late"


async def test_tcp_check_is_supported_and_all_checks_must_pass(service: Service) -> None:
    service.app.answer = health([True], ProbeKind.HTTP, 0)
    service.change(app_policy=AppPolicy(checks=(check(), check(ProbeKind.TCP))))
    await until(lambda: len(service.app.seen) > 3, "it is asked")
    assert len(service.app.wires) == 1, "the TCP check needs no connection"
    assert service.engine.unhealthy_reason() == ""
    service.app.close()
    both = "application unhealthy: http /health, tcp"
    await until(lambda: service.engine.unhealthy_reason() == both, "both checks fail, in either order")
    service.change(app_policy=AppPolicy())
    assert service.engine.unhealthy_reason() == ""  # nobody is sick where nobody asks


@pytest.mark.parametrize("kind", list(ProbeKind))
async def test_sidecar_without_descriptors_does_not_blame_its_app(service: Service, kind: ProbeKind) -> None:
    service.app.answer = health([True], kind, 0)
    with no_descriptors():
        service.change(app_policy=AppPolicy(checks=(check(kind),)))
        await asyncio.sleep(1)
        assert (service.app.seen, service.engine.unhealthy_reason()) == ([], "")
    service.app.close()
    await until(service.engine.unhealthy_reason, "the checks go on")


async def test_app_health_checks_stop_on_proxy_shutdown(service: Service) -> None:
    service.app.answer = silent
    service.change(app_policy=AppPolicy(checks=(check(),)))
    await until(lambda: service.app.seen, "a question")
    await asyncio.wait_for(service.engine.close(), 5)
    assert service.engine.outbox.buffered == 0
    service.mesh.engines.remove(service.engine)


async def test_inbound_port_stays_open_while_app_is_unhealthy(service: Service) -> None:
    """What asks only for a connection is told by `/ready`, not by a closed door: streams go on behind it."""
    service.app.answer = health([False], ProbeKind.HTTP, 0)
    service.change(app_policy=AppPolicy(checks=(check(),)))
    await until(service.engine.unhealthy_reason, "it is found out")
    wire = (await service.caller()).wire
    await wire.pinged()
    assert service.engine.unhealthy_reason() and not wire.closed
