"""`weft leave` ends the membership of its own machine, and never that of a machine it was copied from."""

import json

import pytest

from weft.api_client.client import ApiClient
from weft_cli.commands import leave_servers
from weft_cli.commands.leave_servers import NodeRemoval
from weft_cli.units import systemd

MEMBERSHIP = {"node": "vm1", "registry_ca_pem": "", "https_addresses": ["s1:8501"], "acl_secret": "own"}
REMOVAL = "DELETE /v1/operator/agent/vm1"


@pytest.fixture
def depart(fake, tmp_path, monkeypatch):
    """The fake registry is both the agent and the server."""

    def departed(state, address="127.0.0.1", found="vm1"):
        fake.answers({"State": state}, "/v1/agent/membership")
        fake.answers({"Node": {"Node": found, "Address": address}}, "/v1/catalog/node/vm1")
        monkeypatch.setattr(systemd, "show", lambda *_: "active" if state else "failed")
        removal = NodeRemoval(ApiClient(fake.address))
        left_to_do = removal.leave_via_servers()
        removal.save_for_retry()
        return left_to_do

    fake.answers(True)
    (tmp_path / "membership.json").write_text(json.dumps(MEMBERSHIP))
    monkeypatch.setattr(leave_servers, "DATA_DIR", tmp_path)
    monkeypatch.setattr(systemd, "SETTINGS", tmp_path / "settings")
    monkeypatch.setattr(leave_servers, "ApiClient", lambda *_, **__: ApiClient(fake.address))
    monkeypatch.setattr(leave_servers, "local_ip", lambda address: address == "127.0.0.1")
    return departed


@pytest.mark.parametrize(
    ("state", "address"), [("joined", "192.0.2.1"), ("expired", "127.0.0.1"), ("", "127.0.0.1")]
)
def test_leave_removes_own_node_from_cluster(depart, fake, state, address):
    assert depart(state, address) == ""
    assert fake.asked[-1] == REMOVAL


def test_node_id_prefix_match_does_not_trigger_clone_detection(depart, fake):
    assert depart("", "192.0.2.1", found="another") == ""
    assert fake.asked[-1] == REMOVAL


def test_cloned_machine_does_not_remove_original_node(depart, fake, tmp_path):
    assert depart("clone") == ""
    assert "may be a clone" in depart("", "192.0.2.1")
    (tmp_path / "place.json").write_text('{"clone_of": "192.0.2.1"}')
    assert depart("") == ""
    assert all(it.startswith("GET") for it in fake.asked)


def test_refused_leave_suggests_remove_agent(depart, fake):
    fake.answers(b"Permission denied", "/v1/operator/agent/vm1", status=403)
    assert depart("joined").endswith("weft operator remove-agent vm1")
    assert fake.asked[-1] == "DELETE /v1/operator/agent/vm1"


@pytest.mark.parametrize("status", [200, 403])
def test_leave_keeps_the_token_for_a_retry_until_a_server_answers(depart, fake, tmp_path, status):
    fake.answers(b"No cluster leader", "/v1/operator/agent/vm1", status=500)
    assert "run `weft leave` again" in depart("joined")
    (tmp_path / "membership.json").unlink()
    assert "run `weft leave` again" in depart("")
    (kept,) = systemd.SETTINGS.iterdir()
    assert kept.stat().st_mode & 0o077 == 0

    fake.answers(True, "/v1/operator/agent/vm1", status=status)
    assert bool(depart("")) == (status == 403)
    assert (fake.asked[-1], fake.tokens[-1], kept.exists()) == (REMOVAL, "own", False)


def test_corrupt_membership_file_suggests_remove_agent(depart, tmp_path):
    (tmp_path / "membership.json").write_text("{")
    (tmp_path / "node-name").write_text("vm7 1234\n")
    assert depart("").endswith("weft operator remove-agent vm7")
