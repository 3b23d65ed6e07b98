"""Replaces the local secrets (node-local tokens) of this machine's systemd units once they no longer work.

A unit's user cannot read the machine's key. So root does this, whenever the agent has refused such a secret.
"""

import os
from pathlib import Path
from typing import NamedTuple

from weft.api_client import local_secret
from weft.api_client.client import ADDRESS_DEFAULT, ApiClient
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.machines import claimed_entry
from weft_instance.supervisor.updates import Update, UpdateOutcome, send

from ..units import systemd
from ..units.settings_files import parse_env_file


class Holder(NamedTuple):
    """A service's or gateway's unit, and the file from which it gets its token."""

    unit: str
    token_file: Path
    state_dir: Path | None = None  # if the running unit takes a new token there


def holders() -> list[Holder]:
    services = [
        Holder(systemd.sidecar_unit(path.stem), path, systemd.SIDECAR_STATE / path.stem)
        for path in systemd.SETTINGS.glob("services/*.token")
    ]
    gateways = [
        Holder(f"weft-gateway@{path.stem}.service", path)
        for path in systemd.SETTINGS.glob("gateways/*.token")
    ]
    return sorted(services) + sorted(gateways)


def renew(holder: Holder) -> bool:
    """Returns whether the unit has got a new secret. Raises WeftError.

    An ACL token stays, and so does the secret of an entry that the machine's list lacks.
    """
    stored = _read_if_ours(holder.token_file).strip()
    entry = claimed_entry(stored)
    if not entry:
        return False
    variables = parse_env_file(systemd.read(holder.token_file.with_suffix(".env")))
    api = ApiClient(variables.get("WEFT_HTTP_ADDR") or ADDRESS_DEFAULT)
    current = local_secret.find(api, entry).secret
    if current in ("", stored):
        return False
    systemd.write(holder.token_file, f"{current}\n")
    if not _hand_over(holder, current):
        systemd.queue_restart(holder.unit)
    return True


def _read_if_ours(path: Path) -> str:
    """Another owner could name any entry in the file, and so have its secret sent to the unit."""
    try:
        return systemd.read(path) if path.stat().st_uid == os.geteuid() else ""
    except FileNotFoundError:
        return ""


def _hand_over(holder: Holder, secret: str) -> bool:
    try:
        outcome = holder.state_dir and send(holder.state_dir, Update({}, secret))
    except EnvironmentProblem:
        return False
    return outcome in (UpdateOutcome.APPLIED, UpdateOutcome.UNCHANGED)
