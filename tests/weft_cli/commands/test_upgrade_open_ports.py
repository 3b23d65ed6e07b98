"""`weft config check-upgrade` names each `weft run` that would not start again."""

from types import SimpleNamespace

import pytest

from weft_cli.upgrade_checks import open_ports

OWN = {"Node": "vm1", "ServiceID": "web-1", "Name": "Application", "Output": "port 80 takes connections"}
OPEN = OWN | {"Code": "exposed", "Facts": {"addresses": ["0.0.0.0:80"]}}
SERVERS = [{"Node": "s1"}]


def only_at(host):
    return OWN | {"Output": f"the application listens on {host}:80 only; bind it to 127.0.0.1 or ::1"}


@pytest.mark.parametrize(
    ("check", "servers", "commands", "said"),
    [
        (OPEN, SERVERS, {"vm1/web-1": "run"}, "its `weft run` will not start again"),
        (only_at("10.0.0.2"), SERVERS, {"vm1/web-1": "run"}, "its `weft run` will not start again"),
        (OPEN, SERVERS, {"vm2/web-1": "sidecar"}, "if `weft run` runs it"),
        (OPEN, SERVERS, {"vm1/web-1": "sidecar"}, ""),
        (OPEN, [], {"vm1/web-1": "run"}, ""),
        (OPEN | {"Name": "the application's own"}, SERVERS, {}, ""),
        (only_at("127.0.0.2"), SERVERS, {}, ""),
        (OWN, SERVERS, {}, ""),
    ],
)
def test_only_a_start_that_may_fail_is_named(monkeypatch, check, servers, commands, said):
    answers = {"/v1/health/state/any": [check], "/v1/agent/condition": {"Servers": servers}}
    monkeypatch.setattr(open_ports, "_local_commands", lambda _: commands)
    found = list(open_ports.check_open_ports(SimpleNamespace(get=answers.get)))
    assert [finding.blocks and said in finding.text for finding in found] == [True] * bool(said)
