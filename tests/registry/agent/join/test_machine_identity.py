"""A restart, a reboot and a new container keep an agent's seat. A copy on another machine does not."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from registry.agent.join import machine_identity
from registry.agent.join.machine_identity import MachineIdentity
from weft.kernel.files import write_private

HERE, THERE = ("", "10.0.0.1"), ("", "10.0.0.2")


def settled(directory: Path, addresses: tuple[str, str]) -> MachineIdentity:
    found = MachineIdentity(directory)
    found.compute_holder_id(addresses)
    return found


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(machine_identity, "saver_of", lambda _: SimpleNamespace(save=write_private))
    (directory := tmp_path / "data").mkdir()
    settled(directory, HERE).confirm()
    return directory


@pytest.mark.parametrize(
    ("boot", "addresses", "is_same"), [("", THERE, True), ("next", HERE, True), ("next", THERE, False)]
)
def test_clone_is_suspected_only_if_boot_id_and_address_both_change(
    data: Path, monkeypatch: pytest.MonkeyPatch, boot: str, addresses: tuple[str, str], is_same: bool
) -> None:
    if boot:
        monkeypatch.setattr(machine_identity, "_boot_id", lambda: boot)
    assert settled(data, addresses).is_confirmed == is_same


def test_copied_data_dir_is_suspected_clone(data: Path, tmp_path: Path) -> None:
    assert settled(shutil.copytree(data, tmp_path / "copy"), HERE).may_be_clone


def test_address_change_while_running_marks_agent_as_possible_clone(data: Path) -> None:
    running = settled(data, HERE)
    running.compute_holder_id(THERE, has_moved=True)
    assert running.may_be_clone
    running.confirm()
    assert not settled(data, THERE).may_be_clone


@pytest.mark.parametrize("content", [b"", b"[]", b'{"seat": 1}', b"\xff"])
def test_corrupt_identity_file_requires_server_confirmation(data: Path, content: bytes) -> None:
    (data / machine_identity.FILE).write_bytes(content)
    assert not settled(data, HERE).is_confirmed
