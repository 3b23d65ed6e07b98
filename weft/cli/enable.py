"""`weft enable`: a service of this machine joins the mesh, now and at each boot."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from . import systemd_units
from .api_client import may_take_address
from .instance_options import instance_of
from .options import one_word
from .output import say
from .redirect_options import service_name

if TYPE_CHECKING:
    from collections.abc import Callable

    from .api_client import ApiClient


EPILOG = """
\b
orders listens on port 9001 and calls billing at 127.0.0.1:9002:
  weft enable orders --port 9001 --upstream billing=9002 --token-file orders.token
"""
SERVICE = "weft-service@.service"


@click.command(epilog=EPILOG)
@click.argument("service", metavar="NAME")
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    help="The program's port. Without it, the service receives no calls.",
)
@click.option(
    "--upstream",
    multiple=True,
    metavar="NAME=PORT",
    help="Let the program call the service NAME at 127.0.0.1:PORT. NAME@PEER is a service of a peered "
    "cluster. May be given more than once.",
)
@may_take_address
def command(
    service: str, port: int | None, upstream: tuple[str, ...], connect: "Callable[[], ApiClient]"
) -> None:
    """Run the sidecar of the service NAME as a systemd unit. You start the program yourself.

    The command writes /etc/weft/services/NAME.env, stores the token beside it, and starts weft-service@NAME.
    See also `weft sidecar --service`.
    """
    from ..kernel.text import token_text

    service_name(service, "NAME")
    upstream = tuple(one_word(it, "--upstream") for it in upstream)  # spaces divide WEFT_UPSTREAM
    api = connect()
    given = {"port": port, "upstream": upstream, "id": "", "address": "", "tag": ()}
    instance = instance_of(api, service, given)
    for name in (part for it in instance.upstreams for part in it.service.split("@")):
        service_name(name, "--upstream")
    systemd_units.require()
    systemd_units.install(SERVICE)
    said = {"WEFT_PORT": str(port or ""), "WEFT_UPSTREAM": " ".join(upstream), "WEFT_HTTP_ADDR": api.registry}
    environment, token = files_of(service)
    systemd_units.write(environment, systemd_units.environment_file(said), 0o644)
    systemd_units.write(token, f"{token_text(api.token, 'token') or 'anonymous'}\n")
    systemd_units.start(unit_of(service))
    say(f"Enabled: {service}, as {instance.id}")


def unit_of(service: str) -> str:
    return SERVICE.replace("@", f"@{service}")


def files_of(service: str) -> tuple[Path, Path]:
    """Settings and token."""
    folder = systemd_units.SETTINGS / "services"
    return folder / f"{service}.env", folder / f"{service}.token"
