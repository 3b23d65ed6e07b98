"""A node's own state: what is answered is on the disk, and a restart finds it."""

import asyncio
import os
from pathlib import Path
from unittest.mock import patch

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync import local_log
from registry.agent.sync.data_dir import AgentDataDir
from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.store import Store
from registry.catalog import limits
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.errors import NotReady
from registry.local_services.registrations import LocalServices
from registry.replica.writer import Writer
from tests.support.faults.sick_disk import FAULTS, sick_disk
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.kernel.errors import DataDirProblem
from weft.kernel.saver import saver_of

NODE = Node("n1", "10.0.0.1", "dc1", "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77")
WEB = b'{"Name": "web", "Port": 80, "Checks": [{"TTL": "60s"}, {"TTL": "90s"}], "Meta": {"a": "b"}}'


def stamp() -> Stamp:
    return Stamp(1, os.urandom(16))


def opened(folder: Path, node: Node = NODE) -> tuple[LocalLog, LocalServices]:
    log = LocalLog.open(Store(folder), node, stamp)
    return log, LocalServices(Writer(log, SystemClock(), os.urandom), node, lambda _: True)


async def test_services_and_check_status_survive_restart(tmp_path: Path) -> None:
    log, agent = opened(tmp_path)
    await agent.register(WEB, UNRESTRICTED)
    await agent.set_status(agent.check("service:web:2"), "passing", "well")
    await agent.set_status(agent.check("service:web:1"), "critical", "no news", "agent_away")
    before = agent.services(), agent.checks()
    await log.close()
    _, again = opened(tmp_path)
    assert [row.id for row in again.services()] == ["web"]
    assert [(it.id, it.status, it.output, it.definition) for it in again.checks()] == [
        (it.id, it.status, it.output, it.definition) for it in before[1]
    ]
    assert [check.code for check in again.checks()] == ["agent_away", ""]
    assert again.services()[0].meta == {"a": "b"}


async def test_deregistration_survives_restart(tmp_path: Path) -> None:
    log, agent = opened(tmp_path)
    await agent.register(WEB, UNRESTRICTED)
    await agent.deregister("web", UNRESTRICTED)
    await log.close()
    _, again = opened(tmp_path)
    assert again.services() == ()
    assert again.checks() == ()


async def test_registrations_follow_node_rename(tmp_path: Path) -> None:
    log, agent = opened(tmp_path)
    await agent.register(WEB, UNRESTRICTED)
    await log.close()
    _, again = opened(tmp_path, Node("n2", "10.0.0.2", "dc1", NODE.id))
    assert [row.node for row in again.services()] + [row.node for row in again.checks()] == ["n2"] * 3


@pytest.mark.parametrize("fault", FAULTS)
async def test_changes_are_in_force_on_a_sick_disk_and_saved_later(tmp_path: Path, fault: str) -> None:
    log, agent = opened(tmp_path)
    await agent.register(b'{"Name": "gone"}', UNRESTRICTED)
    await saver_of(tmp_path).flush()
    with sick_disk(fault):
        await agent.register(WEB, UNRESTRICTED)
        assert await saver_of(tmp_path).flush()
        await agent.set_status(agent.check("service:web:2"), "passing", "well")
        await agent.deregister("gone", UNRESTRICTED)
        assert agent.check("service:web:2").status == "passing"
        assert log.changed_index == log.view().index
    await log.close()
    _, again = opened(tmp_path)
    assert [row.id for row in again.services()] == ["web"]
    assert again.check("service:web:2").status == "passing"


async def test_concurrent_writes_sync_the_directory_once(tmp_path: Path) -> None:
    log, agent = opened(tmp_path)
    bodies = [b'{"Name": "web-%d"}' % it for it in range(18)]
    with patch.object(os, "fsync") as fsync:
        await asyncio.gather(*(agent.register(it, UNRESTRICTED) for it in bodies))
        await log.close()
    assert fsync.call_count == len(bodies) + 1
    assert len(opened(tmp_path)[1].services()) == len(bodies)


async def test_tombstones_are_pruned(tmp_path: Path) -> None:
    now_ms = int(SystemClock().wall() * 1000)
    log = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(now_ms, os.urandom(16)))
    agent = LocalServices(Writer(log, SystemClock(), os.urandom), NODE, lambda _: True)
    await agent.register(b'{"Name": "gone"}', UNRESTRICTED)
    await agent.deregister("gone", UNRESTRICTED)
    await saver_of(tmp_path).flush()
    assert list(log.view().tombstones.items())
    now_ms += 2 * limits.TOMBSTONE_TTL_MS
    tasks = Tasks()
    tasks.spawn(log.reap_tombstones(), "tombstones")
    await asyncio.sleep(local_log.TOMBSTONE_GC_S)
    await until(lambda: not list(log.view().tombstones.items()))
    await tasks.close()
    await log.close()


@pytest.mark.parametrize(
    "damage", [b"", b"{", b"[]", b'{"service": {"novel": 1}, "checks": []}', b'{"a": 1}']
)
async def test_corrupt_service_file_fails_startup(tmp_path: Path, damage: bytes) -> None:
    log, agent = opened(tmp_path)
    await agent.register(WEB, UNRESTRICTED)
    await log.close()
    (file,) = (tmp_path / "services").iterdir()
    file.write_bytes(damage)
    with pytest.raises(DataDirProblem, match="delete the file"):
        opened(tmp_path)


async def test_service_files_are_owner_only(tmp_path: Path) -> None:
    log, agent = opened(tmp_path)
    await agent.register(WEB, UNRESTRICTED)
    await log.close()
    (file,) = (tmp_path / "services").iterdir()
    assert file.stat().st_mode & 0o777 == 0o600


async def test_closed_log_rejects_writes(tmp_path: Path) -> None:
    log, agent = opened(tmp_path)
    await log.close()
    with pytest.raises(NotReady):
        await agent.register(WEB, UNRESTRICTED)


def test_data_dir_is_locked_and_keeps_node_id(tmp_path: Path) -> None:
    home = AgentDataDir.open(tmp_path / "data", os.urandom)
    with pytest.raises(DataDirProblem, match="another Weft process"):
        AgentDataDir.open(tmp_path / "data", os.urandom)
    home.close()
    again = AgentDataDir.open(tmp_path / "data", os.urandom)
    assert again.node_id == home.node_id
    again.close()


def test_non_weft_directory_is_rejected_and_untouched(tmp_path: Path) -> None:
    (tmp_path / "precious").write_text("x")
    with pytest.raises(DataDirProblem, match="not Weft's"):
        AgentDataDir.open(tmp_path, os.urandom)
    assert [it.name for it in tmp_path.iterdir()] == ["precious"]


def test_server_data_dir_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "FORMAT").write_text("weft data 2\n")
    with pytest.raises(DataDirProblem, match=r"has format .*, not 'weft agent 1'"):
        AgentDataDir.open(tmp_path, os.urandom)
