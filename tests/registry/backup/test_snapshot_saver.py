"""Snapshots on a schedule: whole, private, never too many, never none."""

import asyncio
import stat
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from registry.backup import snapshot_saver
from registry.backup.archive import read_archive
from registry.backup.snapshot_saver import Schedule, SnapshotSaver
from tests.support.control_plane.registry import Client, running_registry
from tests.support.faults.short_disk import leave_room
from tests.support.waiting import until
from weft.kernel.errors import EnvironmentProblem

BEGIN = datetime(2026, 3, 1, 12, tzinfo=UTC)
METRIC = "weft.snapshot.last_success_timestamp_seconds"


class Clock:
    """Of a test's own."""

    def __init__(self) -> None:
        self.now = BEGIN
        self.wrong_s = 0.0

    def wall(self) -> float:
        return self.now.timestamp() + self.wrong_s

    def monotonic(self) -> float:
        return self.now.timestamp()


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with running_registry() as found:
        yield found


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "of" / "snapshots"


@pytest.fixture
def saver(client: Client, clock: Clock, folder: Path) -> SnapshotSaver:
    return SnapshotSaver(client.registry.log, Schedule(folder, 3600, 3 * 3600), clock)


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


def look(path: Path) -> tuple[int, str]:
    """The file's mode, and the datacenter that it is of."""
    with path.open("rb") as file, read_archive(file) as found:
        return stat.S_IMODE(path.stat().st_mode), found.meta.datacenter


async def test_snapshots_follow_interval_and_retention(
    saver: SnapshotSaver, clock: Clock, folder: Path
) -> None:
    for _ in range(12):
        await saver.save_if_due()
        clock.now += timedelta(minutes=30)
    assert names(folder) == [f"weft-20260301T{hour}0000Z.snap" for hour in (15, 16, 17)]
    assert saver.saved_at == (BEGIN + timedelta(hours=5)).timestamp()
    assert [look(folder / name) for name in names(folder)] == [(0o600, "dc1")] * 3


async def test_follower_prunes_old_snapshots_but_keeps_newest(
    saver: SnapshotSaver, clock: Clock, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await saver.save_if_due()
    others = ["backup.snap", "weft-before-the-upgrade.snap"]
    half = ".weft-20260301T110000Z.snap.x1_y2"
    for name in (*others, half, "weft-20260301T100000Z.snap"):
        (folder / name).touch()
    clock.now += timedelta(days=9)
    monkeypatch.setattr(saver, "_log", Follower())
    await saver.save_if_due()
    assert names(folder) == [*others[:1], "weft-20260301T120000Z.snap", *others[1:]]
    assert saver.saved_at == BEGIN.timestamp()


class Follower:
    is_leader = False

    def status(self) -> Follower:
        return self


async def test_snapshot_failing_verification_is_discarded(
    saver: SnapshotSaver, clock: Clock, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await saver.save_if_due()
    clock.now += timedelta(days=1)

    def damaged(_file: object) -> None:
        raise EnvironmentProblem("it is not what was written")

    monkeypatch.setattr(snapshot_saver, "read_archive", damaged)
    with pytest.raises(EnvironmentProblem):
        await saver.save_if_due()
    assert names(folder) == ["weft-20260301T120000Z.snap"]
    assert saver.saved_at == BEGIN.timestamp()


async def test_future_dated_snapshot_does_not_block_saving(
    saver: SnapshotSaver, clock: Clock, folder: Path
) -> None:
    (folder / "weft-20300101T000000Z.snap").touch()
    await saver.save_if_due()
    assert saver.saved_at == clock.wall()


async def test_forward_clock_jump_prunes_no_snapshot(
    saver: SnapshotSaver, clock: Clock, folder: Path
) -> None:
    await saver.save_if_due()
    clock.wrong_s = 365 * 24 * 3600
    await saver.save_if_due()
    assert names(folder) == ["weft-20260301T120000Z.snap", "weft-20270301T120000Z.snap"]


async def test_unusable_snapshot_dir_error_shows_flag_and_path(
    client: Client, clock: Clock, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(EnvironmentProblem, match=r"--snapshot-dir .*file/in"):
        SnapshotSaver(client.registry.log, Schedule(tmp_path / "file" / "in", 60, 60), clock)


async def test_server_saves_on_schedule_and_exports_timestamp_metric(folder: Path) -> None:
    async with running_registry(snapshots=Schedule(folder, 3600, 3600)) as client:

        async def saved_at() -> float:
            rows = (await client.get("/v1/agent/metrics"))["Gauges"]
            return {row["Name"]: row["Value"] for row in rows}[METRIC]

        await until(saved_at, "one is saved", 3 * snapshot_saver.POLL_INTERVAL_S)
        (name,) = names(folder)
        assert datetime.fromtimestamp(await saved_at(), UTC).strftime("weft-%Y%m%dT%H%M%SZ.snap") == name


async def test_last_backup_record_survives_restore(
    client: Client, saver: SnapshotSaver, folder: Path
) -> None:
    assert await client.get("/v1/operator/backup") == {"Time": None, "Index": 0, "Kind": "", "Node": ""}
    index = client.registry.log.view().index
    await saver.save_if_due()
    last = await client.get("/v1/operator/backup")
    assert (last["Kind"], last["Node"]) == ("scheduled", "n1")
    assert last["Time"]
    assert last["Index"] >= index
    (name,) = names(folder)
    await client.put("/v1/snapshot", await asyncio.to_thread((folder / name).read_bytes))
    assert await client.get("/v1/operator/backup") == last


async def test_snapshot_without_room_fails_and_the_earlier_one_stays(saver, clock, folder, monkeypatch):
    await saver.save_if_due()
    clock.now += timedelta(days=1)
    leave_room(monkeypatch, folder, 100)
    with pytest.raises(EnvironmentProblem, match="too little disk space"):
        await saver.save_if_due()
    assert names(folder) == ["weft-20260301T120000Z.snap"]
