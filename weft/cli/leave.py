"""`weft leave`: removes this machine from its cluster, and undoes `weft join` and `weft enable`."""

import contextlib
import shutil
from pathlib import Path

import click

from . import redirect_names, systemd_units
from .api_client import ApiClient, takes_address
from .disable import enabled, put_away
from .enable import SERVICE
from .join import AGENT, SETTINGS_FILE, TOKEN_FILE
from .output import say

STATES = ("weft-agent", "weft-service")


@click.command()
@takes_address
def command(api: ApiClient) -> None:
    """Remove this machine and its services from the cluster. Only the weft program stays installed.

    The command first stops each service without failing a request. The token needs `agent:write` for this
    node.
    """
    systemd_units.require()
    for service in enabled():
        put_away(service)
    api.call("PUT", "/v1/agent/leave")
    systemd_units.stop(AGENT)
    redirect_names.remove()
    for state in STATES:
        shutil.rmtree(Path("/var/lib/private") / state, ignore_errors=True)
        for parent in ("/var/lib", "/run"):
            systemd_units.remove_state(Path(parent) / state)
    systemd_units.remove(
        TOKEN_FILE, SETTINGS_FILE, systemd_units.UNITS / AGENT, systemd_units.UNITS / SERVICE
    )
    for folder in (
        systemd_units.SETTINGS / "services",
        systemd_units.SETTINGS / "agent.d",
        systemd_units.SETTINGS,
    ):
        with contextlib.suppress(OSError):  # somebody else's files are in it
            folder.rmdir()
    say("This machine has left the cluster.")
