"""How much of a disk optional files may take."""

import errno

import pytest

from weft.host import disk
from weft.host.disk import MIB, Space, check_room


@pytest.mark.parametrize(("free", "total", "room"), [(300, 10_000, 44), (150, 200, 50)])
def test_optional_file_leaves_256_mib_or_half_of_a_small_disk(monkeypatch, tmp_path, free, total, room):
    monkeypatch.setattr(disk, "disk_space", lambda _: Space(free * MIB, total * MIB))
    check_room(tmp_path, room * MIB)
    with pytest.raises(OSError, match=f"{free - room} MiB must stay free") as refusal:
        check_room(tmp_path, room * MIB + 1)
    assert refusal.value.errno == errno.ENOSPC


@pytest.mark.parametrize("space", [None, Space(0, 0)])
def test_file_system_without_a_size_has_room(monkeypatch, tmp_path, space):
    monkeypatch.setattr(disk, "disk_space", lambda _: space)
    check_room(tmp_path, MIB)
