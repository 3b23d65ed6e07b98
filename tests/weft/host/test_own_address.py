"""Which address this machine has towards its servers."""

import socket

import pytest

from tests.support.faults.multi_address_hosts import LIVE, NAME, SILENT, resolve, silent
from weft.host import own_address as module
from weft.host.own_address import has_address_changed, is_local_address, own_address
from weft.kernel.errors import ConfigError
from weft_instance.supervisor import instance

NO_ROUTE = OSError(101, "Network is unreachable")


@pytest.fixture
def routes(monkeypatch: pytest.MonkeyPatch) -> None:
    table = {"gone:1": NO_ROUTE, "name:1": "10.0.0.2", "10.1.0.1:1": "10.1.0.2"}
    monkeypatch.setattr(module, "source_address_for", lambda server, *_: table[server])


@pytest.mark.usefixtures("routes")
@pytest.mark.parametrize(
    ("current", "wanted"), [("", "10.0.0.2"), ("10.1.0.2", "10.1.0.2"), ("10.0.0.9", "10.0.0.2")]
)
def test_current_address_is_kept_while_it_routes_to_any_server(current: str, wanted: str) -> None:
    assert own_address(("gone:1", "name:1", "10.1.0.1:1"), current) == wanted


@pytest.mark.usefixtures("routes")
def test_network_loss_does_not_count_as_address_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "is_local_address", lambda _: False)
    assert has_address_changed("10.0.0.9", "name:1")
    assert not has_address_changed("10.0.0.9", "gone:1")
    with pytest.raises(ConfigError, match="--advertise"):
        own_address(("gone:1",), "10.0.0.9")


def test_loopback_and_hostnames_count_as_own_address() -> None:
    assert is_local_address("127.0.0.1")
    assert is_local_address("vm1.example")


def test_own_address_is_source_address_of_working_route(monkeypatch: pytest.MonkeyPatch) -> None:
    sources = {SILENT: "fd00::2", LIVE: LIVE}
    monkeypatch.setattr(module, "_probe_source", lambda _, address: sources[address[0]])
    resolve(monkeypatch, SILENT, LIVE)
    with socket.create_server((LIVE, 0)) as live, silent(live.getsockname()[1]) as port:
        servers = (f"{NAME}:{port}",)
        assert own_address(servers, races=True) == instance.own_address(f"https://{servers[0]}") == LIVE
    assert own_address(servers, LIVE, races=True) == LIVE, "it stays while the server is away"
    assert own_address(servers, races=True) == "fd00::2"
    sources[SILENT] = NO_ROUTE
    assert own_address(servers) == LIVE
