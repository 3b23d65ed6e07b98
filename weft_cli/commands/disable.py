"""`weft disable`: undoes `weft enable`."""

import click

from ..units import application, redirects, systemd
from ..views.output import report, say

FOLDER = systemd.SETTINGS / "services"


@click.command()
@click.argument("service", metavar="NAME")
def command(service: str) -> None:
    """Remove the local service NAME from the mesh, without failing a request. Its program keeps running."""
    systemd.require()
    if service not in enabled_services():
        others = ", ".join(enabled_services()) or "none"
        report(f"{service} is not enabled here; enabled services: {others}", has_changed=False)
        return
    disable_service(service)
    say(f"Disabled: {service}")


def enabled_services() -> list[str]:
    return sorted(path.stem for path in FOLDER.glob("*.env"))


def disable_service(service: str) -> None:
    application.detach(service)
    systemd.stop(systemd.sidecar_unit(service))
    if service in redirects.configured_ports():
        redirects.turn_off(service, keeps_sidecar=False)
    systemd.remove(*systemd.sidecar_files(service))
