"""The access log: which requests get a line, what it says, and where it goes."""

import asyncio
import json
import os
import random
from pathlib import Path
from typing import Any

import pytest

from sidecar.config.snapshot import TelemetryPolicy
from sidecar.proxy.request_observer import RequestObserver
from sidecar.telemetry import access_log
from sidecar.telemetry.access_log import AccessLog
from sidecar.telemetry.counters import ACCESS_LOG_LINES
from sidecar.telemetry.sinks import LOG_BYTES_MAX, Sinks
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane.proxy_engines import Plain
from tests.support.faults.short_disk import leave_room
from tests.support.protocols.otlp import ended
from tests.support.protocols.wire import END_HEADERS, END_STREAM, GRPC, HEAD_OK, HEADERS, TRAILERS_OK, frame
from tests.support.waiting import until
from weft.kernel.clock import SystemClock
from weft.protocol.tap_query import parse_tap

EVERY, ERRORS = TelemetryPolicy(access_log_ppm=1_000_000), TelemetryPolicy(access_log_errors=True)


class Logged:
    def __init__(self, path: Path) -> None:
        self.telemetry = Telemetry()
        self.sinks = Sinks(self.telemetry, SystemClock())
        self.path = path
        self.log = AccessLog(self.sinks.log, self.telemetry)

    def counted(self, result: str) -> int:
        return self.telemetry.count(ACCESS_LOG_LINES, result).value

    async def start(self) -> Logged:
        await self.log.set_path(str(self.path))
        return self

    async def lines(self) -> list[dict[str, Any]]:
        await self.log.flush()
        return [json.loads(line) for line in self.path.read_text().splitlines()] if self.path.exists() else []


@pytest.fixture
async def logged(tmp_path: Path) -> Logged:
    return await Logged(tmp_path / "access.log").start()


async def call(plain: Plain, policy: TelemetryPolicy, sinks: Sinks, *, status: int = 0) -> None:
    plain.manager.observer = RequestObserver(policy, sinks, random.Random(5), SystemClock()).on_start
    caller = await plain.caller()
    fields = (*GRPC[:1], (":path", "/s/m?token=s3cret"), *[f for f in GRPC[1:] if f[0] != ":path"])
    fields = (*fields, ("authorization", "Bearer s3cret"), ("x-request-id", "r-1"))
    before = plain.app.requests()
    caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, caller.block(fields)))
    app = await plain.app.wire()
    sid = (await app.asked(before + 1))[-1]
    if status:
        app.headers(sid, (*HEAD_OK, ("grpc-status", str(status)), ("grpc-message", "no Zo%C3%AB")), end=True)
    else:
        app.headers(sid, HEAD_OK)
        app.headers(sid, TRAILERS_OK, end=True)
    await caller.over(1)


async def test_log_line_has_source_request_and_outcome(plain: Plain, logged: Logged) -> None:
    await call(plain, EVERY, logged.sinks)
    (line,) = await logged.lines()
    assert (line["source"], line["method"], line["path"]) == ("test", "POST", "/s/m")
    assert (line["http_status"], line["grpc_status"], line["request_id"]) == (200, 0, "r-1")
    assert line["duration_ms"] > 0 and line["time"] > 1e9 and line["peer"].startswith("127.0.0.1:")
    assert "s3cret" not in logged.path.read_text()
    assert logged.path.stat().st_mode & 0o007 == 0


async def test_errors_only_mode_logs_only_failed_requests(plain: Plain, logged: Logged) -> None:
    await call(plain, ERRORS, logged.sinks)
    assert await logged.lines() == []
    for status in (14, 7):
        await call(plain, ERRORS, logged.sinks, status=status)
    seen = [(line["grpc_status"], line["outcome"]) for line in await logged.lines()]
    assert seen == [(14, "failed"), (7, "client_error")]


async def test_grpc_message_reaches_only_readers_who_ask(plain: Plain, logged: Logged) -> None:
    sinks = logged.sinks
    with (
        sinks.open_tap(parse_tap("grpc_message=true").filter, 10) as asking,
        sinks.open_tap(parse_tap("").filter, 10) as other,
    ):
        await call(plain, ERRORS, sinks, status=5)
        await call(
            plain, TelemetryPolicy(access_log_errors=True, access_log_grpc_message=True), sinks, status=5
        )
    lines = [(it["grpc_status_name"], it.get("grpc_message")) for it in await logged.lines()]
    assert lines == [("NOT_FOUND", None), ("NOT_FOUND", "no Zoë")]
    assert [it.grpc_message for it in asking.take_queued() + other.take_queued()] == ["no Zoë"] * 2 + [""] * 2


async def test_log_is_sampled_at_configured_rate(logged: Logged) -> None:
    observer = RequestObserver(
        TelemetryPolicy(access_log_ppm=250_000), logged.sinks, random.Random(5), SystemClock()
    )
    share = sum(observer._should_log(failed=True) for _ in range(4000)) / 4000
    assert 0.22 < share < 0.28


async def test_rotated_file_is_reopened(logged: Logged) -> None:
    logged.sinks.log.offer(ended())
    assert len(await logged.lines()) == 1
    logged.path.rename(logged.path.with_suffix(".1"))
    await logged.log.reopen()
    logged.sinks.log.offer(ended())
    assert len(await logged.lines()) == 1
    assert logged.counted("written") == 2


async def test_unwritable_lines_are_counted_as_dropped(tmp_path: Path) -> None:
    logged = await Logged(tmp_path / "no such folder" / "access.log").start()
    logged.sinks.log.offer(ended())
    assert await logged.lines() == []
    assert (logged.counted("written"), logged.counted("dropped")) == (0, 1)


async def test_log_queue_is_bounded(logged: Logged) -> None:
    size = len(json.dumps(ended().to_json()))
    for _ in range(LOG_BYTES_MAX // size + 500):
        logged.sinks.log.offer(ended())
    assert logged.counted("dropped") > 0
    assert sum(map(len, logged.sinks.log.take())) <= LOG_BYTES_MAX


async def test_unread_pipe_does_not_block_shutdown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_log, "UNREAD_S", 0.05)
    path = tmp_path / "pipe"
    os.mkfifo(path)
    logged = await Logged(path).start()
    logged.sinks.log.offer(ended())
    await logged.log.flush()
    assert logged.counted("dropped") == 1, "it has no reader at all"
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        for _ in range(1000):  # more than the pipe holds
            logged.sinks.log.offer(ended())
        await asyncio.wait_for(logged.log.close(), 10)
        monkeypatch.undo()
        logged.path = tmp_path / "file"
        await asyncio.wait_for(logged.start(), 10)  # a push with a new path
        logged.sinks.log.offer(ended())
        assert len(await logged.lines()) == 1
    finally:
        os.close(reader)
    await until(lambda: logged.counted("dropped") == 1001)


async def test_background_writer_writes_each_queued_log_line(tmp_path: Path) -> None:
    logged = await Logged(tmp_path / "access.log").start()
    writer = asyncio.ensure_future(logged.log.run())
    try:
        for written in (1, 2):
            await asyncio.sleep(60)
            logged.sinks.log.offer(ended())
            await until(lambda n=written: logged.counted("written") == n, "the line is written")
    finally:
        writer.cancel()


async def test_lines_are_dropped_while_the_disk_is_short_of_room(logged, tmp_path, monkeypatch):
    for room, lines in (10, 0), (10_000, 1):
        leave_room(monkeypatch, tmp_path, room)
        logged.sinks.log.offer(ended())
        assert len(await logged.lines()) == lines
    assert (logged.counted("written"), logged.counted("dropped")) == (1, 1)
