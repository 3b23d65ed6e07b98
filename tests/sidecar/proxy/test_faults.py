"""Faults on purpose, on the real listener: only on what they match, only for as long as they last."""

from typing import Any

import pytest

from sidecar.config.admission import Abort, Delay, Fault
from sidecar.config.traffic import HttpMatch
from sidecar.h2.errors import ErrorCode
from sidecar.h2.settings import STREAM_WINDOW_BYTES
from tests.support.data_plane.scripted import get, grpc
from tests.support.data_plane.service import Service, allow, deny, prefix, rule
from tests.support.protocols.wire import HEAD_OK, TRAILERS_OK, Wire
from tests.support.waiting import until

EVERYBODY = rule(source="*")
ALWAYS, FOREVER = 1_000_000, 4e9
LONG = Delay(fixed_s=60.0)
SHORT = Delay(fixed_s=0.01)


def fault(ppm: int = ALWAYS, match: HttpMatch | None = None, ends_s: float = FOREVER, **what: Any) -> Fault:
    return Fault("slow", ppm, match, ends_s=ends_s, **what)


async def test_abort_fault_responds_without_calling_app(service: Service) -> None:
    service.configure(EVERYBODY, faults=(fault(abort=Abort(418, 14)),))
    calls = await service.caller()
    head = (await calls.make(get())).blocks[0]
    assert (head[":status"], head["x-weft-reason"]) == ("418", "fault")
    trailers = (await calls.make(grpc())).blocks[0]
    assert (trailers["grpc-status"], trailers["grpc-message"]) == ("14", "weft: fault injected by slow")
    assert not service.app.seen
    counts = service.engine.telemetry.all_counts
    assert {count.labels: count.value for it in counts for count in counts[it].values()}["web", "slow"] == 2


async def test_injected_failures_are_counted_separately(service: Service) -> None:
    """Of gRPC calls those with a status that says so, of others from 500, at once or after a delay."""
    series = service.engine.telemetry.all_series

    async def counted(**what: Any) -> int:
        before = sum(it.injected for it in series.values())
        service.configure(EVERYBODY, faults=(fault(**what),))
        calls = await service.caller()
        for fields in (get(), grpc()):
            await calls.make(fields)
        return sum(it.injected for it in series.values()) - before

    assert await counted(abort=Abort(503, 14)) == 2
    assert await counted(abort=Abort(404, 14), delay=SHORT) == 1
    assert await counted(abort=Abort(404, 5)) == 0
    assert await counted(reset=True) == 2
    assert await counted(delay=SHORT) == 0


async def test_reset_fault_sends_rst_stream(service: Service) -> None:
    service.configure(EVERYBODY, faults=(fault(reset=True),))
    calls = await service.caller()
    assert (await calls.make(grpc())).reset == ErrorCode.INTERNAL_ERROR
    assert not service.app.seen


async def test_fault_hits_configured_percentage_of_matching_requests(service: Service) -> None:
    match = HttpMatch(methods=("GET",), sources=("web",))
    service.configure(EVERYBODY, faults=(fault(500_000, match, abort=Abort(503, 14)),))
    web, billing = await service.caller(), await service.caller("billing")
    statuses = [await web.status(get()) for _ in range(100)]
    assert 20 < statuses.count("503") < 80
    assert {await billing.status(get()) for _ in range(20)} == {"0"}
    assert {await web.status(grpc()) for _ in range(20)} == {"0"}


async def test_fault_expires_without_config_update(service: Service) -> None:
    """Nobody tells the sidecar anything."""
    ends_s = service.mesh.clock.wall() + 100
    service.configure(EVERYBODY, faults=(fault(abort=Abort(503, 14), ends_s=ends_s),))
    calls = await service.caller()
    assert await calls.status(get()) == "503"
    service.mesh.clock.ahead_s = 101
    assert await calls.status(get()) == "0"


async def test_delay_fault_forwards_request_and_body_after_delay(service: Service) -> None:
    service.configure(EVERYBODY, faults=(fault(delay=SHORT),))
    calls = await service.caller()
    clock = service.mesh.clock
    began = clock.monotonic()
    many = await calls.many(20, body=b"x" * 1000)
    assert clock.monotonic() - began >= SHORT.fixed_s
    assert all(heard.blocks[-1]["grpc-status"] == "0" for heard in many)
    assert [heard.data for heard in service.app.seen] == [b"x" * 1000] * 20
    assert service.engine.outbox.buffered == 0


@pytest.mark.parametrize("what", [{"abort": Abort(503, 14)}, {"reset": True}], ids=["abort", "reset"])
async def test_delay_fault_is_applied_before_abort_fault(service: Service, what: dict[str, Any]) -> None:
    service.configure(EVERYBODY, faults=(fault(delay=SHORT, **what),))
    calls = await service.caller()
    heard = await calls.make(grpc())
    assert (
        heard.reset == ErrorCode.INTERNAL_ERROR if "reset" in what else heard.blocks[0]["grpc-status"] == "14"
    )
    assert not service.app.seen and service.engine.outbox.buffered == 0


@pytest.mark.invariant("deny")
async def test_delayed_request_can_be_denied_or_cancelled(service: Service) -> None:
    service.configure(EVERYBODY, faults=(fault(delay=LONG),))
    calls = await service.caller()
    cancelled, denied = calls.begin(grpc("/a/b")), calls.begin(grpc("/c/d"))
    await until(lambda: service.engine.outbox.buffered, "both are held")
    calls.wire.reset(cancelled, ErrorCode.CANCEL)
    service.configure(rule(deny(prefix("/c")), allow()), faults=(fault(delay=LONG),))
    assert (await calls.wire.over(denied)).blocks[0]["grpc-status"] == "7"
    await calls.wire.pinged()
    assert service.engine.outbox.buffered == 0
    assert not service.app.seen


async def test_bandwidth_fault_throttles_response_without_loss(service: Service) -> None:
    """Its trailers come behind it; others go on meanwhile, and the application's head at once."""
    body = bytes(range(256)) * 16

    def answer(wire: Wire, sid: int) -> None:
        wire.headers(sid, HEAD_OK)
        for at in range(0, len(body), 1000):
            wire.data(sid, body[at : at + 1000])
        wire.headers(sid, TRAILERS_OK, end=True)

    service.app.answer = answer
    service.configure(EVERYBODY, faults=(fault(match=prefix("/slow"), bytes_per_second=16_384),))
    calls = await service.caller()
    clock = service.mesh.clock
    began = clock.monotonic()
    slow = calls.begin(grpc("/slow/m"))
    heard = calls.wire.heard(slow)
    await until(lambda: heard.blocks, "the head comes")
    assert (await calls.make(grpc("/fast/m"))).data == body
    assert not heard.ended
    assert (await calls.wire.over(slow)).data == body
    assert clock.monotonic() - began >= 0.2  # 4096 bytes, of which a tenth of a second's may be there at once
    assert heard.frames > 3 and heard.blocks[-1]["grpc-status"] == "0"
    assert service.engine.outbox.buffered == 0


@pytest.mark.invariant("backpressure")
async def test_throttled_response_buffers_at_most_one_flow_control_window(service: Service) -> None:
    service.app.answer = _flood
    service.configure(EVERYBODY, faults=(fault(bytes_per_second=1000),))
    calls = await service.caller()
    sid = calls.begin(grpc())
    await until(lambda: service.engine.outbox.buffered, "some waits")
    await calls.wire.pinged()
    assert service.engine.outbox.buffered <= STREAM_WINDOW_BYTES
    service.configure(rule(source="shop"))
    assert (await calls.wire.over(sid)).blocks[-1]["grpc-status"] == "7"
    assert service.engine.outbox.buffered == 0


def _flood(wire: Wire, sid: int) -> None:
    wire.headers(sid, HEAD_OK)
    for _ in range(STREAM_WINDOW_BYTES // 1000):  # what the window lets it send
        wire.data(sid, bytes(1000))


async def test_faults_do_not_apply_to_denied_requests(service: Service) -> None:
    service.configure(rule(source="shop"), faults=(fault(delay=LONG),))
    assert await (await service.caller()).status(get()) == "403"


async def test_removed_fault_stops_immediately(service: Service) -> None:
    service.configure(EVERYBODY, faults=(fault(abort=Abort(503, 14)),))
    calls = await service.caller()
    assert await calls.status(get()) == "503"
    service.configure(EVERYBODY)
    assert await calls.status(get()) == "0"
