"""`weft disable`: undoes `weft enable`."""

import click

from weft.kernel.errors import EnvironmentProblem

from ..options.changes import accept_option
from ..units import application, ports, proxies, records, redirects, systemd, versions
from ..views.output import report, takes_format
from . import enable_callers, enable_maintenance


@click.command()
@click.argument("service", metavar="NAME")
@click.option("--id", "instance_id", default="", metavar="ID", help="Remove only this instance of NAME.")
@accept_option()
@takes_format
def command(service: str, instance_id: str, accept: tuple[str, ...], form: str) -> None:
    """Remove the local service NAME from the mesh, without failing a request. Its program keeps running.

    Its ports are open to other machines again, unless the program binds them to loopback.

    It refuses to remove the last instance of a service that was called in the last ten minutes.

    Without an agent or servers, the command still stops and removes the sidecar. It then exits 1, because the
    catalog may list the instance.
    """
    systemd.require()
    chosen = records.of_service(service, instance_id)
    enable_callers.check_removal(chosen, accept)
    doubts = [doubt for record in chosen if (doubt := _disable(record))]
    if chosen:
        result = f"Disabled: {instance_id or service}"
    elif instance_id:
        ids = ", ".join(record.id for record in records.of_service(service))
        result = f"{instance_id} is not enabled here; enabled instances of {service}: {ids or 'none'}"
    else:
        services = ", ".join(sorted({record.service for record in records.enabled()}))
        result = f"{service} is not enabled here; enabled services: {services or 'none'}"
    facts = {"Service": service, "MayStillBeListed": bool(doubts)}
    report(result, has_changed=bool(chosen), form=form, facts=facts)
    if doubts:
        raise EnvironmentProblem("; ".join(doubts))


def _disable(record: records.Record) -> str:
    """Removes the instance from this machine. Returns why the catalog may still list it, or ""."""
    application.detach(record.key)
    systemd.stop(systemd.sidecar_unit(record.key))
    doubt = enable_maintenance.deregister(record)
    if record.key in redirects.configured_ports():
        redirects.turn_off(record.key, keeps_sidecar=False)
    proxies.remove(record.key)
    ports.remove(record.key)
    versions.forget(record.key)
    systemd.remove(*systemd.sidecar_files(record.key))
    return doubt
