"""`weft operator raft recover` as root, on a directory that is laid out as systemd's DynamicUser has it."""

import asyncio
import os
from pathlib import Path

import pytest

from registry.replica.etcd.data_dir import open_data_dir
from tests.support.control_plane.registry import running_registry
from weft_cli.program import run

UNIT_USER = 61234

pytestmark = [pytest.mark.system, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]


@pytest.fixture
def link(tmp_path: Path) -> Path:
    """As /var/lib/weft-server: it leads into a directory that only root enters."""
    data = tmp_path / "private" / "weft-server"

    async def served() -> None:
        async with running_registry(data_dir=data) as client:
            await client.put("/v1/kv/a", b"b")

    data.parent.mkdir(mode=0o700)
    asyncio.run(served())
    try:
        for path in (data, *data.rglob("*")):
            os.chown(path, UNIT_USER, UNIT_USER)
    except OSError:
        pytest.skip("this namespace has no other user")
    (tmp_path / "weft-server").symlink_to(data)
    return tmp_path / "weft-server"


def test_raft_recover_as_root_preserves_file_ownership(link: Path) -> None:
    before = (link / "SERVER").read_text()
    (link / "LOCK").unlink()
    for yes in ((), ("--yes",)):
        assert run(["operator", "raft", "recover", "--data-dir", str(link), *yes]) == 0
    assert (link / "SERVER").read_text() != before
    assert {(it.stat().st_uid, it.stat().st_gid) for it in link.rglob("*")} == {(UNIT_USER, UNIT_USER)}
    assert (os.geteuid(), os.getegid()) == (0, os.getgid())


def test_error_shows_data_dir_path_as_given(link: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (link / "FORMAT").write_text("weft data 99\n")
    assert run(["operator", "raft", "recover", "--data-dir", str(link)]) == 1
    assert f"data directory {link}: was written by another version" in capsys.readouterr().err
    assert os.geteuid() == 0


def test_recover_refuses_etcd_backed_server(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    open_data_dir(tmp_path / "data").release()
    assert run(["operator", "raft", "recover", "--data-dir", str(tmp_path / "data")]) == 1
    assert "recover etcd with its own tools" in capsys.readouterr().err
