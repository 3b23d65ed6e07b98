"""The output of a maintenance check shows a drain's progress for as long as the sidecar reports it."""

import asyncio
import os

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.store import Store
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.local_services.registrations import LocalServices
from registry.replica.writer import Writer
from registry.rpc.drains import REPORT_TTL_S, Drains, draining_check
from weft.kernel.clock import SystemClock
from weft.kernel.errors import Unavailable
from weft.pb.mesh.v1.mesh_pb2 import Open
from weft_cli.commands.drain import POLL_S, QUIET_S

NODE = Node("n1", "10.0.0.1", "dc1")
WEB = b'{"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Port": 21000}}}'
KEY = "dc1/n1/web"
IDLE = "0 requests open, 0 begun since"


@pytest.fixture
async def writer(tmp_path):
    log = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(1, os.urandom(16)))
    made = Writer(log, SystemClock(), os.urandom)
    agent = LocalServices(made, NODE, lambda _: True)
    await agent.register(WEB, UNRESTRICTED)
    await agent.set_service_maintenance("web-sidecar-proxy", True, "draining", UNRESTRICTED)
    yield made
    await log.close()


@pytest.fixture
async def drains(writer):
    made = Drains(writer)
    yield made
    await made.close()


def output(writer):
    return draining_check(writer.view(), KEY).output


async def test_repeated_report_stands_and_is_written_once(writer, drains):
    indexes = set()
    for _ in range(30):
        drains.report(KEY, Open())
        await asyncio.sleep(1)
        assert output(writer) == IDLE
        indexes.add(draining_check(writer.view(), KEY).indexes.modify)
    assert len(indexes) == 1


async def test_last_report_is_withdrawn_before_weft_drain_takes_it_for_quiet(writer, drains):
    for _ in range(2):  # a sidecar that returns is heard again
        drains.report(KEY, Open())
        await asyncio.sleep(POLL_S)
        assert output(writer) == IDLE
        await asyncio.sleep(QUIET_S - 2 * POLL_S)
        assert output(writer) == ""


async def test_newest_report_of_a_burst_is_written(writer, drains):
    for requests in (3, 2, 1):
        drains.report(KEY, Open(requests=requests))
        await asyncio.sleep(0.1)
    await asyncio.sleep(0.5)
    assert output(writer) == "1 requests open, 0 begun since"


async def test_failed_withdrawal_is_retried(writer, drains, monkeypatch):
    async def fail(_build):
        raise Unavailable("no leader")

    drains.report(KEY, Open())
    await asyncio.sleep(1)
    with monkeypatch.context() as outage:
        outage.setattr(writer, "propose", fail)
        await asyncio.sleep(10)
        assert output(writer) == IDLE
    await asyncio.sleep(REPORT_TTL_S)
    assert output(writer) == ""
