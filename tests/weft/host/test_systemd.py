"""What a service manager hears."""

import socket
from pathlib import Path

import pytest

from tests.support.faults.shortage import no_descriptors
from weft.host.systemd import notify, watchdog_s


@pytest.mark.parametrize("abstract", [False, True])
def test_notify_sends_to_notify_socket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, abstract: bool
) -> None:
    address = f"@weft-test-{tmp_path.name}" if abstract else str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" + address[1:] if abstract else address)
        manager.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        notify("READY=1", "STATUS=serving")
        assert manager.recv(1024) == b"READY=1\nSTATUS=serving"


@pytest.mark.parametrize("address", ["", "notify", "{folder}/missing"])
def test_notify_drops_its_message_if_the_address_is_empty_relative_or_dead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("notify")
        manager.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", address.format(folder=tmp_path))
        notify("READY=1")
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        notify("STOPPING=1")
        assert manager.recv(1024) == b"STOPPING=1"


@pytest.mark.parametrize(("said", "seconds"), [("", 0.0), ("30000000", 15.0), ("x", 0.0)])
def test_watchdog_interval_is_half_of_timeout(
    monkeypatch: pytest.MonkeyPatch, said: str, seconds: float
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", said)
    assert watchdog_s() == seconds


def test_notification_without_descriptors_does_not_raise(monkeypatch, tmp_path):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    with no_descriptors():
        notify("WATCHDOG=1")
