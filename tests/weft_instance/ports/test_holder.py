"""What the machine's holder closes, and whom it obeys."""

import json
import os
from unittest.mock import Mock

import pytest

from weft.kernel.errors import EnvironmentProblem
from weft_instance.ports import holder

OTHER_USER = os.geteuid() + 1


class Kernel:
    ports = openings = frozenset()

    def closed(self):
        return self.ports

    def gates(self):
        return self.openings

    def close_only(self, ports, gates):
        self.ports, self.openings = ports, gates


@pytest.fixture
def kernel(monkeypatch, tmp_path):
    monkeypatch.setattr(holder, "Firewall", lambda _: made)
    monkeypatch.setattr(holder, "UserRule", Mock())
    (tmp_path / "web").write_text("80 81\n")
    (tmp_path / "blog").write_text("81\n")
    return (made := Kernel())


def ask(its, key, open_ports, user_id=0):
    return json.loads(its.answer(json.dumps([key, open_ports]).encode(), user_id))


def test_port_opens_only_if_all_its_instances_are_permissive_and_stays_so_after_a_restart(kernel, tmp_path):
    first = holder.Holder(tmp_path)
    first.load()
    assert kernel.ports == {80, 81}
    assert ask(first, "web", [80, 81]) == [[80, 81], ""]
    assert kernel.ports == {81}
    second = holder.Holder(tmp_path)
    second.load()
    ask(second, "web", None)
    assert kernel.ports == {81}
    ask(second, "web", [])
    assert kernel.ports == {80, 81}
    (tmp_path / "web").unlink()
    assert ask(second, "web", None) == [[], ""]
    assert kernel.ports == {81}


def test_gate_opens_one_address_of_an_own_port_and_stays_after_a_restart(kernel, tmp_path):
    def send(*gates):
        holder.Holder(tmp_path).answer(json.dumps(["blog", [], gates]).encode(), 0)

    send(("FD00:0::1", 81), ("10.0.0.1", 80))
    holder.Holder(tmp_path).load()
    assert (kernel.ports, kernel.openings) == ({80, 81}, {("fd00::1", 81)})
    with pytest.raises(OSError, match="illegal IP address"):
        send(("10.0.0.1 accept", 81))


@pytest.mark.parametrize(
    ("key", "open_ports", "user_id"),
    [("web", [80], OTHER_USER), ("../web", [80], 0), (1, [], 0), ("web", 80, 0)],
)
def test_request_of_another_user_or_a_malformed_one_opens_nothing(kernel, tmp_path, key, open_ports, user_id):
    its = holder.Holder(tmp_path)
    its.load()
    with pytest.raises((ValueError, TypeError)):
        ask(its, key, open_ports, user_id)
    its.load()
    assert kernel.ports == {80, 81}


def test_answer_says_why_nothing_is_closed(kernel, tmp_path, monkeypatch):
    def refuse(_):
        raise EnvironmentProblem("no nftables")

    monkeypatch.setattr(holder, "Firewall", refuse)
    its = holder.Holder(tmp_path)
    its.load()
    assert ask(its, "blog", []) == [[81], "no nftables"]


@pytest.mark.parametrize("users", [["0 }; flush ruleset"], [-1], [2**32], [1.0], None])
def test_users_must_be_uids(kernel, tmp_path, users):
    with pytest.raises((ValueError, TypeError)):
        holder.Holder(tmp_path).answer(json.dumps(["web", users]).encode(), 0, [Mock()])
