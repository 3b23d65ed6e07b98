"""`weft disable`: undoes `weft enable`."""

import click

from ..units import application, redirects, systemd
from ..views.output import report, takes_format

FOLDER = systemd.SETTINGS / "services"


@click.command()
@click.argument("service", metavar="NAME")
@takes_format
def command(service: str, form: str) -> None:
    """Remove the local service NAME from the mesh, without failing a request. Its program keeps running."""
    systemd.require()
    if is_enabled := service in enabled_services():
        disable_service(service)
        result = f"Disabled: {service}"
    else:
        result = f"{service} is not enabled here; enabled services: {', '.join(enabled_services()) or 'none'}"
    report(result, has_changed=is_enabled, form=form, facts={"Service": service})


def enabled_services() -> list[str]:
    return sorted(path.stem for path in FOLDER.glob("*.env"))


def disable_service(service: str) -> None:
    application.detach(service)
    systemd.stop(systemd.sidecar_unit(service))
    if service in redirects.configured_ports():
        redirects.turn_off(service, keeps_sidecar=False)
    systemd.remove(*systemd.sidecar_files(service))
