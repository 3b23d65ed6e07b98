"""`weft disable`: undoes `weft enable`."""

import click

from . import redirect_units, systemd_units
from .enable import files_of, unit_of
from .output import say

FOLDER = systemd_units.SETTINGS / "services"


@click.command()
@click.argument("service", metavar="NAME")
def command(service: str) -> None:
    """Remove the local service NAME from the mesh, without failing a request."""
    systemd_units.require()
    if service not in enabled():
        raise click.ClickException(
            f"{service} is not enabled here; enabled services: {', '.join(enabled()) or 'none'}"
        )
    put_away(service)
    say(f"Disabled: {service}")


def enabled() -> list[str]:
    return sorted(path.stem for path in FOLDER.glob("*.env"))


def put_away(service: str) -> None:
    systemd_units.stop(unit_of(service))
    if service in redirect_units.configured():
        redirect_units.turn_off(service, keeps_sidecar=False)
    systemd_units.remove(*files_of(service))
