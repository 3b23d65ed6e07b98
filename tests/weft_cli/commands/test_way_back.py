"""`--watch` names no outcome while the leader still checks its step."""

from unittest.mock import Mock

from weft_cli.commands import apply, canary


def test_apply_waits_while_undo_is_checked(monkeypatch):
    watches = [{"Outcome": "undone", "Checking": True}, {"Outcome": "stuck"}]
    api = Mock(**{"get.side_effect": [{"Watch": watch} for watch in watches]})
    monkeypatch.setattr(apply, "POLL_INTERVAL_S", 0)
    assert apply._await_verdict(api, 1) == watches[-1]


def test_canary_waits_while_rollback_is_checked(monkeypatch):
    rolled_back = {"Status": {"Phase": "rolled-back"}}
    rows = [rolled_back | {"Checking": True}, rolled_back]
    api = Mock(**{"call.side_effect": [[row] for row in rows]})
    monkeypatch.setattr(canary, "POLL_S", 0)
    assert list(canary._poll(api, "orders")) == rows
