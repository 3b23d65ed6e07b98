"""Data directories that cannot be used: one clear line, and nothing in them changed."""

import asyncio
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from registry.catalog.cross_table.registrations import register
from registry.errors import NotReady
from registry.replica.data_dir import FORMAT, DataDir
from registry.replica.replica import Replica
from tests.support.control_plane.catalog import node, stamp
from weft.kernel.errors import DataDirProblem

ROOT = Path(__file__).resolve().parents[3]


def _run(script: str, path: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", script, str(path)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=60,
    )


def _content(path: Path) -> dict[str, bytes]:
    return {str(it.relative_to(path)): it.read_bytes() for it in path.rglob("*") if it.is_file()}


def test_new_directory_has_owner_only_permissions(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "data"
    with DataDir.open(path):
        assert (path / "FORMAT").read_text() == FORMAT + "\n"
        assert stat.S_IMODE(path.stat().st_mode) == 0o700
        assert stat.S_IMODE((path / "log").stat().st_mode) == 0o700
    with DataDir.open(path):
        pass


async def test_log_files_are_readable_by_the_owner_only(tmp_path: Path) -> None:
    log = await Replica.open(tmp_path)
    await log.propose(register(stamp(), node()))
    await log.close()
    assert {stat.S_IMODE(it.stat().st_mode) for it in (tmp_path / "log").iterdir()} == {0o600}


async def test_start_outlasts_a_read_timeout_only_while_the_replay_advances(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_index, reads = Replica.read_index, []

    async def time_out(self: Replica, *, consistent: bool) -> int:
        reads.append(await read_index(self, consistent=consistent))
        raise NotReady("late")

    monkeypatch.setattr(Replica, "read_index", time_out)
    with pytest.raises(NotReady):
        await Replica.open(tmp_path)
    assert len(reads) == 2, "entries were applied during the first read, and none during the second"


def test_data_dir_with_unknown_format_version_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "FORMAT").write_text("weft data 99\n")
    before = _content(tmp_path)
    with pytest.raises(DataDirProblem, match=r"another version .*'weft data 99'.*another directory"):
        DataDir.open(tmp_path)
    assert _content(tmp_path) == before


def test_log_without_format_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "log-0001").write_bytes(b"")
    with pytest.raises(DataDirProblem, match="no FORMAT"):
        DataDir.open(tmp_path)


@pytest.mark.parametrize("name", ["notes.txt", ".git", "wal"])
def test_directory_with_unrelated_files_is_rejected(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    with pytest.raises(DataDirProblem, match=rf"has '{name}' but no FORMAT.*an empty directory") as caught:
        DataDir.open(tmp_path)
    assert "\n" not in str(caught.value)
    assert [it.name for it in tmp_path.iterdir()] == [name]


def test_leftovers_of_interrupted_setup_are_accepted(tmp_path: Path) -> None:
    for name in ("log", "lost+found"):
        (tmp_path / name).mkdir()
    for name in ("LOCK", "FORMAT.tmp", ".FORMAT.k3_x9a0q"):
        (tmp_path / name).touch()
    with DataDir.open(tmp_path):
        assert (tmp_path / "FORMAT").exists()


def _assert_another_process_is_refused(path: Path) -> None:
    script = (
        "import sys; from pathlib import Path; from registry.replica.data_dir import DataDir\n"
        "try: DataDir.open(Path(sys.argv[1]))\n"
        "except Exception as error: print(type(error).__name__, error)"
    )
    told = _run(script, path)
    assert told.stdout.startswith("DataDirProblem data directory")
    assert "another Weft process" in told.stdout
    assert told.stdout.count("\n") == 1


async def test_data_dir_locked_by_another_process_is_rejected(tmp_path: Path) -> None:
    log = await Replica.open(tmp_path)
    await asyncio.to_thread(_assert_another_process_is_refused, tmp_path)
    await log.close()
    with DataDir.open(tmp_path):  # this owner writes nothing; an idle replica stores its commit index
        before = _content(tmp_path)
        await asyncio.to_thread(_assert_another_process_is_refused, tmp_path)
        assert _content(tmp_path) == before


def test_regular_file_is_rejected_as_data_dir(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("mine")
    with pytest.raises(DataDirProblem, match="not a directory"):
        DataDir.open(path)
    with pytest.raises(DataDirProblem, match="data directory"):
        DataDir.open(path / "below")
    assert path.read_text() == "mine"


def test_world_writable_data_dir_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "shared"
    path.mkdir()
    path.chmod(0o777)
    with pytest.raises(DataDirProblem, match="chmod 700"):
        DataDir.open(path)
    assert list(path.iterdir()) == []


def test_unwritable_directory_is_rejected(tmp_path: Path) -> None:
    """As another user, because root may do everything."""
    path = tmp_path / "data"
    path.mkdir(mode=0o500)
    script = (
        "import os, sys; from pathlib import Path; from registry.replica.data_dir import DataDir\n"
        "if os.geteuid() == 0: os.chown(sys.argv[1], 65534, 65534); os.seteuid(65534)\n"
        "try: DataDir.open(Path(sys.argv[1]))\n"
        "except Exception as error: print(type(error).__name__, error)"
    )
    tmp_path.chmod(0o755)
    for parent in tmp_path.parents:
        if parent.stat().st_uid == os.geteuid() and not parent.stat().st_mode & 0o001:
            parent.chmod(parent.stat().st_mode | 0o011)
    told = _run(script, path)
    assert told.stdout.startswith("DataDirProblem data directory"), told
    assert told.stdout.count("\n") == 1
    assert list(path.iterdir()) == []


async def test_corrupt_log_error_names_file_offset_and_fix(tmp_path: Path) -> None:
    log = await Replica.open(tmp_path)
    for number in range(5):
        await log.propose(register(stamp(), node(f"n{number}")))
    await log.close()
    [segment] = (tmp_path / "log").glob("log-*")
    data = bytearray(segment.read_bytes())
    data[60] ^= 0x55
    segment.write_bytes(data)
    before = _content(tmp_path)
    with pytest.raises(DataDirProblem, match=rf"{tmp_path}.*{segment.name}.*offset \d+.*backup") as caught:
        await Replica.open(tmp_path)
    assert "\n" not in str(caught.value)
    assert _content(tmp_path) == before
    with DataDir.open(tmp_path):  # and the lock was given back
        pass
