"""Reads a unit's state from systemd, and the reason for its trouble from the journal."""

import json
import re
import subprocess
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from weft.kernel import codes
from weft.kernel.codes import UNCODED, Code, Coded
from weft.telemetry.journal import EXIT_KEY

JOURNAL_LINES = 300  # how many journal lines to read; enough for several starts, each with a traceback
REASON_CHARS_MAX = 600
TIMEOUT_S = 10.0
_PROPERTIES = "LoadState,UnitFileState,ActiveState,SubState,Result,NRestarts,StatusText,InvocationID"
_EXCEPTION = re.compile(r"[\w.]+(Error|Exception|Broken)\b.*|Fatal Python error.*|.*error while loading .*")
# Matches the journal lines in which systemd says why a unit failed, not only that it failed.
_CAUSE = re.compile(r"Failed (to (?!start )|at step)|Watchdog timeout|OOM killer|code=(killed|dumped)")
_CREDENTIALS = re.compile("(?<!/)credentials")


@dataclass(frozen=True, slots=True)
class UnitState:
    """The state of a systemd unit. `active`, `sub` and `result` are its ActiveState, SubState and Result.
    `status` is the process's StatusText. `last_error` is "" without an error or a readable journal."""

    unit: str
    is_installed: bool = False
    is_enabled: bool = False
    active: str = "inactive"
    sub: str = ""
    result: str = "success"
    restarts: int = 0
    status: str = ""
    last_error: str = ""
    last_code: Coded = UNCODED

    @property
    def is_running(self) -> bool:
        return self.active in ("active", "reloading")

    @property
    def has_failed(self) -> bool:
        return self.active == "failed" or self.sub == "auto-restart" or self.result != "success"

    @property
    def is_crashing(self) -> bool:
        is_restarting = self.active == "activating" and self.restarts > 0
        return not self.is_running and (self.has_failed or is_restarting)

    @property
    def reason(self) -> str:
        waits_for = self.status if self.active == "activating" and not self.has_failed else ""
        return waits_for or self.last_error or f"it is {self.active}; see: journalctl -u {self.unit}"


def state_of(unit: str) -> UnitState:
    """Reads a unit's state. Without systemd, reports the unit as not installed."""
    lines = _command_output("systemctl", "show", "--property", _PROPERTIES, "--", unit).splitlines()
    shown = dict(line.split("=", 1) for line in lines if "=" in line)
    if not shown:
        return UnitState(unit)
    journal = _command_output(
        "journalctl", "-q", "-b", "--all", "-o", "json", "-n", str(JOURNAL_LINES), "-u", unit
    )
    entries = [_parse_json_object(line) for line in journal.splitlines()]
    is_ready = shown["ActiveState"] == "active"
    restarts = int(shown.get("NRestarts") or 0)
    # Look for errors only in the unit's current invocation, because older ones may be fixed. After an
    # automatic restart, include the previous invocation, because the new one may have logged nothing yet.
    runs = [
        run for run in dict.fromkeys(map(_invocation_id, entries)) if run and run != shown["InvocationID"]
    ]
    relevant = [shown["InvocationID"]] if shown["InvocationID"] else []
    if not relevant or (restarts and not is_ready):
        relevant += runs[-1:]
    errors = (_last_error(entry for entry in entries if _invocation_id(entry) == run) for run in relevant)
    error, coded = next((candidate for candidate in errors if candidate[0]), ("", UNCODED))
    return UnitState(
        unit,
        is_installed=shown["LoadState"] != "not-found",
        is_enabled=shown["UnitFileState"].startswith("enabled"),
        active=shown["ActiveState"],
        sub=shown["SubState"],
        result=shown.get("Result", "success"),
        restarts=restarts,
        status=shown.get("StatusText", ""),
        last_error=" ".join(error.split())[:REASON_CHARS_MAX],
        last_code=coded,
    )


def weft_units() -> list[str]:
    """Weft's services that are enabled, running or failed on this machine, with the suffix `.service`."""
    wanted = _command_output("systemctl", "show", "--value", "--property", "Wants", "multi-user.target")
    loaded = _command_output("systemctl", "list-units", "--plain", "--no-legend", "--full", "weft-*.service")
    ours = r"(?<!\S)weft-(?:server|agent|(?:service|sidecar|gateway|redirect)@\S+)\.service(?!\S)"
    return sorted(set(re.findall(ours, f"{wanted} {loaded}")))


def _last_error(entries: Iterable[Mapping[str, Any]]) -> tuple[str, Coded]:
    """Returns the fatal error in these journal entries, or else the last logged warning or error, or ""."""
    endings: list[tuple[str, Coded]] = []  # the line after an ending gives its code
    of_systemd = ""
    logged = ""
    for entry in entries:
        message = entry.get("MESSAGE") or ""
        text = bytes(message).decode(errors="replace") if isinstance(message, list) else message
        if text.startswith("{"):
            event = _parse_json_object(text)
            if EXIT_KEY in event and endings:
                endings[-1] = endings[-1][0], codes.parse(event[EXIT_KEY], event.get("facts"))
            logged = _logged_problem(event) or logged
        elif text.startswith("weft: ") or _EXCEPTION.fullmatch(text):
            endings.append((text.removeprefix("weft: "), UNCODED))
        elif _CAUSE.search(text):
            of_systemd = of_systemd or text.partition(".service: ")[2] or text
    if endings:
        return endings[-1]
    # The agent's unit loads its join token as a credential.
    return of_systemd or logged, Coded(Code.JOIN_TOKEN_NEEDED) if _CREDENTIALS.search(of_systemd) else UNCODED


def _logged_problem(event: Mapping[str, Any]) -> str:
    if event.get("level") not in ("warning", "error", "critical"):
        return ""
    return ": ".join(str(event[key]) for key in ("event", "reason", "error") if event.get(key))


def _invocation_id(entry: Mapping[str, Any]) -> str:
    return str(entry.get("INVOCATION_ID") or entry.get("_SYSTEMD_INVOCATION_ID") or "")


def _parse_json_object(text: str) -> Mapping[str, Any]:
    try:
        value = json.loads(text)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


def _command_output(*command: str) -> str:
    try:
        return subprocess.run(command, capture_output=True, timeout=TIMEOUT_S).stdout.decode(errors="replace")
    except OSError, subprocess.TimeoutExpired:
        return ""
