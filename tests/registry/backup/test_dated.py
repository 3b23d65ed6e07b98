"""Which dated backups stay, and which files a backup must leave alone."""

import errno
import os
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ca import operator_key
from registry.backup import dated
from registry.backup.archive import Meta, StateWriter
from registry.backup.dated import Dated, surplus
from registry.backup.files import BackupFiles, BackupKeys
from registry.identity.cluster_secrets import ClusterSecrets
from weft.kernel.errors import EnvironmentProblem

KEYS = BackupKeys(operator_key.ephemeral_keyring())


def kept_after(days, size=1):
    """Makes one backup on each of these days, and returns the positions of those that stay."""
    copies = []
    for number, day in enumerate(days):
        copies.append(Dated(number, str(day), size, Path()))
        deleted = surplus(copies)
        copies = [copy for copy in copies if copy not in deleted]
    return [copy.number for copy in copies]


def test_hourly_backups_leave_two_days_of_hours_and_a_month_of_days():
    kept = kept_after(hour // 24 for hour in range(35 * 24))
    assert kept == [*range(5 * 24, 33 * 24, 24), *range(33 * 24, 35 * 24)]


def test_a_burst_of_backups_leaves_the_first_of_each_day():
    assert kept_after([1, 2, *[2] * 100])[:2] == [0, 1]


@pytest.mark.parametrize("wrong_day", [0, 9999])
def test_a_wrong_clock_deletes_nothing(wrong_day):
    assert kept_after([5, 5, wrong_day, 5]) == [0, 1, 2, 3]


@pytest.mark.parametrize(("share", "kept"), [(4, [0, 5, 8, 9]), (1, [8, 9])])
def test_above_the_size_limit_the_first_of_a_day_go_last_and_two_always_stay(share, kept):
    assert kept_after([1] * 5 + [2] * 5, dated.BYTES_MAX // share) == kept


def snapshot(index):
    with closing(StateWriter()) as writer:
        meta = Meta(index, 1, "id", "dc1", "id.weft", 1_800_000_000_000, "0", 0, writer.size)
        return writer.pack(meta).read(), meta


def back_up(folder, index, keys=KEYS):
    files = BackupFiles(folder, None)
    with files.locked():
        return files.add(*snapshot(index), keys)


def copies(folder):
    return [copy.path.read_bytes() for copy in dated.dated_copies(folder)]


def test_backups_of_the_previous_release_get_a_copy_before_they_are_replaced(tmp_path):
    for index in 1, 3:
        (tmp_path / "backup.snap").write_bytes(snapshot(index)[0])
        back_up(tmp_path, index + 1)
    back_up(tmp_path, 5)
    assert copies(tmp_path) == [snapshot(index)[0] for index in range(1, 6)]
    assert (tmp_path / "backup.snap").read_bytes() == snapshot(5)[0]


def test_files_of_others_outlive_the_copies(tmp_path, monkeypatch):
    monkeypatch.setattr(dated, "BYTES_MAX", 0)
    others = {
        "backup.snap": b"of Consul",
        "backup.keys": b"notes",
        "backup-000001-20200101T000000Z.snap": snapshot(8)[0],
        "backup-before-the-upgrade.snap": snapshot(9)[0],
    }
    for name, content in others.items():
        (tmp_path / name).write_bytes(content)
    for index in range(4):
        back_up(tmp_path, index)
    assert copies(tmp_path) == [snapshot(2)[0], snapshot(3)[0]]
    assert set(others.values()) <= {path.read_bytes() for path in tmp_path.iterdir()}


@pytest.mark.parametrize("failing", range(5))
def test_a_disk_that_fills_at_any_step_loses_no_backup_and_no_key(tmp_path, monkeypatch, failing):
    back_up(tmp_path, 1)
    steps = iter(range(100))
    rename = Path.replace

    def rename_until_full(path, target):
        if next(steps) == failing:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        rename(path, target)

    monkeypatch.setattr(Path, "replace", rename_until_full)
    rotated = BackupKeys(operator_key.ephemeral_keyring())
    with pytest.raises(EnvironmentProblem, match="No space"):
        back_up(tmp_path, 2, rotated)
    back_up(tmp_path, 3, rotated)
    assert copies(tmp_path)[0] == snapshot(1)[0]
    assert any(not BackupKeys.read(path).missing_keys(KEYS) for path in tmp_path.glob("backup.keys*"))


def test_keys_with_a_former_root_are_kept_and_never_overwritten(tmp_path):
    roots = [ClusterSecrets.new("dc1", "10.0.0.1:8300", datetime.now(UTC)) for _ in range(3)]
    same_key = [replace(root, rotating=roots[0].rotating) for root in roots]
    kept = [back_up(tmp_path, 1, BackupKeys(root.keyring, root)) for root in same_key]
    assert [BackupKeys.read(path).shared.roots.pem for path in kept[1:]] == [
        root.roots.pem for root in roots[:2]
    ]


def test_a_copy_tells_whose_folder_it_is_when_the_newest_file_is_gone(tmp_path):
    back_up(tmp_path, 7)
    (tmp_path / "backup.snap").unlink()
    assert BackupFiles(tmp_path, None).previous_meta().index == 7
