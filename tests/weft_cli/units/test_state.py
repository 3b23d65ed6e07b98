"""The reason for a unit's trouble, from what systemd and the journal say."""

import json

import pytest

from weft.kernel.codes import Code
from weft_cli.units import state as unit_state
from weft_cli.units.state import state_of, weft_units

UNIT = "weft-agent.service"
FAILED = (
    f"{UNIT}: Main process exited, code=exited, status=1/FAILURE",
    f"{UNIT}: Failed with result 'exit-code'.",
    f"Failed to start {UNIT} - Weft agent.",
)
WARNING = '{"reason":"no route","event":"not joined","level":"warning"}'


@pytest.fixture
def machine(monkeypatch):
    def set_up(runs, **properties):
        shown = {"LoadState": "loaded", "UnitFileState": "enabled", "ActiveState": "activating"}
        shown |= {"SubState": "auto-restart", "InvocationID": f"run{len(runs) - 1}", **properties}
        entries = [{"MESSAGE": it, "INVOCATION_ID": f"run{n}"} for n, run in enumerate(runs) for it in run]
        said = {
            "systemctl": "\n".join(f"{name}={value}" for name, value in shown.items()),
            "journalctl": "\n".join(map(json.dumps, entries)),
        }
        monkeypatch.setattr(unit_state, "_command_output", lambda program, *_: said[program])
        return state_of(UNIT)

    return set_up


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ([WARNING, "weft: the join token has expired"], "the join token has expired"),
        (
            ["Traceback (most recent call last):", '  File "x"', "ImportError: no grpc"],
            "ImportError: no grpc",
        ),
        (
            [f"{UNIT}: Failed to locate executable /x", f"{UNIT}: Failed at step EXEC"],
            "Failed to locate executable /x",
        ),
        ([f"{UNIT}: Watchdog timeout (limit 30s)!"], "Watchdog timeout (limit 30s)!"),
        ([WARNING, '{"event":"ready","level":"info"}', "{broken", None], "not joined: no route"),
        ([list(b"weft: bad \xff")], "bad \ufffd"),
    ],
)
def test_crash_reason_is_root_error_not_last_journal_line(machine, lines, reason):
    state = machine([["weft: mended long ago"], [*lines, *FAILED]])
    assert (state.is_crashing, state.reason) == (True, reason)


def test_credential_that_systemd_cannot_load_asks_for_a_join_token(machine):
    state = machine([[f"{UNIT}: Failed to set up credentials: No such file or directory", *FAILED]])
    assert state.last_code.code is Code.JOIN_TOKEN_NEEDED


def test_just_restarted_unit_reports_error_of_previous_run(machine):
    state = machine([["weft: refused", *FAILED], ["Starting"]], SubState="start", NRestarts=3)
    assert (state.is_crashing, state.reason) == (True, "refused")


@pytest.mark.parametrize(("active", "restarts"), [("activating", 0), ("active", 3)])
def test_resolved_error_is_not_reported(machine, active, restarts):
    state = machine([["weft: refused"], ["Starting"]], ActiveState=active, SubState="", NRestarts=restarts)
    assert (state.is_crashing, state.last_error) == (False, "")


def test_starting_unit_reports_its_status_text(machine):
    assert machine([[WARNING]], SubState="start", StatusText="waits for s1").reason == "waits for s1"


def test_unit_list_is_empty_without_systemd(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert (state_of(UNIT).is_installed, weft_units()) == (False, [])
