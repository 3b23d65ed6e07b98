"""`weft gateway`: the sidecar's program as a mesh, ingress or egress gateway."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from ..client.api import takes_address
from ..options.basic import host_option
from ..options.checks import port_option
from ..options.sidecar import sidecar_options
from ..supervisor.options import supervise
from .gateway_certificate import certificate
from .gateway_token import token

if TYPE_CHECKING:
    from ..client.api import ApiClient

INSIDE_PORT, OUTSIDE_PORT, EGRESS_PORT = 8443, 8444, 8445
_OPTIONS = (
    click.option(
        "--service",
        default="",
        metavar="NAME",
        help="The gateway's name in the catalog and in config entries. Replicas share it.  [default: its "
        "kind, such as mesh-gateway]",
    ),
    click.option(
        "--id",
        default="",
        metavar="ID",
        help="The replica's id.  [default: NAME-PORT, or NAME-HOSTNAME-PORT if the registry is on another "
        "machine]",
    ),
    host_option(
        "--address",
        "The address at which this cluster reaches the gateway.  [default: the local address used to reach "
        "the registry]",
    ),
    click.option("--bind", default="", metavar="IP", help="Listen here.  [default: --address]"),
    click.option("--tag", multiple=True, metavar="TAG", help="A tag for the replica. May be repeated."),
    sidecar_options,
    takes_address,
)


@click.group()
def command() -> None:
    """Run a gateway: between clusters, into the mesh, or out of it.

    Each command registers one replica, serves until SIGTERM or Ctrl-C, drains, and deregisters. Each option
    is also read from the environment: WEFT_SERVICE, WEFT_PORT, and so on.
    """


command.add_command(certificate)
command.add_command(token)


def _role(function: Callable[..., Any]) -> click.Command:
    options: tuple[Any, ...] = _OPTIONS
    for option in reversed(options):
        function = option(function)
    return command.command(context_settings={"auto_envvar_prefix": "WEFT"})(function)


@_role
@port_option("The inside listener's port.", default=[INSIDE_PORT], show_default=True)
@click.option(
    "--wan-address",
    default="",
    metavar="HOST:PORT",
    help=f"Where peers reach the outside listener.  [default: --address, port {OUTSIDE_PORT}]",
)
@click.option(
    "--wan-bind",
    default="",
    metavar="IP:PORT",
    help="Where the outside listener binds.  [default: --wan-address if this machine has it, else its port "
    "on the inside listener's address]",
)
def mesh(api: "ApiClient", wan_address: str, wan_bind: str, **params: Any) -> int:
    """Carry calls between peered clusters.

    The gateway routes by SNI and never decrypts. Its inside listener leads only to peers. Its outside
    listener leads only to instances of exported services.
    """
    from ..supervisor.gateway_instance import gateway_of, with_outside

    gateway = with_outside(gateway_of(api, "mesh-gateway", params), wan_address, wan_bind, OUTSIDE_PORT)
    return supervise(api, gateway, (), params)


@_role
@click.option("--api", "is_api", is_flag=True, envvar="WEFT_API", help="Obey an api-gateway entry instead.")
def ingress(api: "ApiClient", is_api: bool, **params: Any) -> int:
    """Take calls from outside into the mesh.

    The ingress-gateway entry with the gateway's name sets listeners, hosts and certificates. The gateway
    calls services under its own name, so intentions must allow that name.
    """
    from ..supervisor.gateway_instance import gateway_of

    return supervise(api, gateway_of(api, "api-gateway" if is_api else "ingress-gateway", params), (), params)


@_role
@port_option("The port for sidecars.", default=[EGRESS_PORT], show_default=True)
def egress(api: "ApiClient", **params: Any) -> int:
    """Carry calls to services outside the mesh.

    The terminating-gateway entry with the gateway's name lists the services, each with its CA and server
    name. The gateway applies each service's intentions.
    """
    from ..supervisor.gateway_instance import gateway_of

    return supervise(api, gateway_of(api, "terminating-gateway", params), (), params)
