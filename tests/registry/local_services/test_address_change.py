"""Registrations follow the node's address."""

import os
from dataclasses import replace
from pathlib import Path

import orjson
import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.store import Store
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.local_services.registrations import LocalServices
from registry.replica.writer import Writer
from weft.kernel.clock import SystemClock

NODE = Node("n1", "10.0.0.1", "dc1")
WEB = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Port": 21000}}}
DB = {
    "Name": "db",
    "Address": "10.0.0.1",
    "Checks": [
        {"HTTP": "http://10.0.0.1:81/?from=10.0.0.1", "Interval": "10s"},
        {"TCP": "10.0.0.11:82", "Interval": "10s"},
    ],
}


@pytest.mark.parametrize(("lost", "db_at"), [("10.0.0.1", "10.0.0.2"), ("", "10.0.0.1")])
async def test_node_address_change_updates_checks_and_services_using_old_address(
    tmp_path: Path, lost: str, db_at: str
) -> None:
    log = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(1, os.urandom(16)))
    try:
        agent = LocalServices(Writer(log, SystemClock(), os.urandom), NODE, lambda _: True)
        for definition in (WEB, DB):
            await agent.register(orjson.dumps(definition), UNRESTRICTED, is_from_here=True)
        await agent.change_address(replace(NODE, address="10.0.0.2"), lost)
        assert agent.service("db").address == db_at
        targets = {it.definition.http or it.definition.tcp for it in agent.checks()} - {""}
        assert targets == {"10.0.0.2:21000", f"http://{db_at}:81/?from=10.0.0.1", "10.0.0.11:82"}
    finally:
        await log.close()
