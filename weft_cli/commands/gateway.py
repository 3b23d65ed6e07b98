"""`weft gateway`: the sidecar's program as a mesh, ingress or egress gateway."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.api_client import local_secret
from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem, UsageError
from weft.protocol.machines import gateway_entry

from ..client.api_options import api_options
from ..options.basic import GroupedCommand, host_option, seconds_between
from ..options.checks import port_option
from ..options.instance import supervise
from ..options.redirect import validate_service_name
from ..options.sidecar import linger_option, sidecar_options
from ..views.output import show_result, takes_format

if TYPE_CHECKING:
    from weft.answers.acl import Policy, Token
    from weft_instance.supervisor.gateway_instance import Gateway

INSIDE_PORT = 8443
OUTSIDE_PORT = 8444
EGRESS_PORT = 8445
CERTIFICATE = "inline-certificate"
_FILE = click.Path(dir_okay=False, path_type=Path)
# Maps each subcommand to the gateway's kind in the catalog and to the `mesh` rule of its ACL policy.
_ROLES = {
    "mesh": ("mesh-gateway", 'mesh = "write"\n'),
    "ingress": ("ingress-gateway", 'mesh = "read"\n'),
    "egress": ("terminating-gateway", ""),
}
_READS = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
_POLICY_NAME_CHARS_MAX = 128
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
    api_options,
)


@click.group()
def command() -> None:
    """Run a gateway: between clusters, into the mesh, or out of it.

    Each command registers one replica, serves until SIGTERM or Ctrl-C, drains, and deregisters. Each option
    is also read from the environment: WEFT_SERVICE, WEFT_PORT, and so on.

    Root needs no token for a gateway on this machine's allowlist; see `weft machine`.
    """


def _gateway_command(function: Callable[..., Any]) -> click.Command:
    options: tuple[Any, ...] = _OPTIONS
    for option in reversed(options):
        function = option(function)
    return command.command(cls=GroupedCommand, context_settings={"auto_envvar_prefix": "WEFT"})(function)


def _serve(api: ApiClient, gateway: Gateway, params: dict[str, Any]) -> int:
    api = local_secret.for_entry(api, gateway_entry(gateway.kind, gateway.service))
    return supervise(api, gateway, params)


@_gateway_command
@port_option("The port for this cluster's sidecars.", default=[INSIDE_PORT], show_default=True)
@click.option(
    "--wan-address",
    default="",
    metavar="HOST:PORT",
    help=f"The address that peers connect to.  [default: --address, port {OUTSIDE_PORT}]",
)
@click.option(
    "--wan-bind",
    default="",
    metavar="IP:PORT",
    help="The outside (WAN) bind address.  [default: --wan-address if this machine has it, else its port "
    "on the inside listener's address]",
)
def mesh(api: ApiClient, wan_address: str, wan_bind: str, **params: Any) -> int:
    """Carry calls between peered clusters.

    The gateway routes by SNI and never decrypts. Its inside (LAN) listener forwards only to peers. Its
    outside (WAN) listener forwards only to instances of exported services.
    """
    from weft_instance.supervisor.gateway_instance import build_gateway, with_wan_listener

    gateway = build_gateway(api, "mesh-gateway", params)
    gateway = with_wan_listener(gateway, wan_address, wan_bind, OUTSIDE_PORT)
    return _serve(api, gateway, params)


@_gateway_command
@linger_option
@click.option("--api", "is_api", is_flag=True, envvar="WEFT_API", help="Use an api-gateway entry instead.")
def ingress(api: ApiClient, is_api: bool, **params: Any) -> int:
    """Route calls from outside into the mesh.

    The ingress-gateway entry with the gateway's name sets listeners, hosts and certificates. The gateway
    calls services under its own name, so intentions must allow that name.
    """
    from weft_instance.supervisor.gateway_instance import build_gateway

    kind = "api-gateway" if is_api else "ingress-gateway"
    return _serve(api, build_gateway(api, kind, params), params)


@_gateway_command
@linger_option
@port_option("The port for sidecars.", default=[EGRESS_PORT], show_default=True)
def egress(api: ApiClient, **params: Any) -> int:
    """Carry calls to services outside the mesh.

    The terminating-gateway entry with the gateway's name lists the services, each with its CA and server
    name. The gateway applies each service's intentions.
    """
    from weft_instance.supervisor.gateway_instance import build_gateway

    return _serve(api, build_gateway(api, "terminating-gateway", params), params)


@command.command()
@click.argument("name")
@click.option(
    "--cert-file", type=_FILE, required=True, metavar="FILE", help="The certificate chain, leaf first."
)
@click.option(
    "--key-file", type=_FILE, required=True, metavar="FILE", help="The leaf's private key, with mode 0600."
)
@api_options
@takes_format
def certificate(api: ApiClient, form: str, name: str, cert_file: Path, key_file: Path) -> None:
    """Store or renew a certificate for ingress gateways.

    Listeners name it in TLS.Certificates. Running gateways use it for new connections at once.
    """
    from weft.kernel.files import read_certificates, read_key

    chain = read_certificates(cert_file, "--cert-file")
    key = read_key(key_file, "--key-file")
    named = {"Kind": CERTIFICATE, "Name": name}
    api.call("PUT", "/v1/config", {}, {**named, "Certificate": chain.decode(), "PrivateKey": key.decode()})
    show_result(form, named, f"Config entry written: {CERTIFICATE}/{name}")


@command.command()
@click.argument("name")
@click.option(
    "--timeout",
    "timeout_s",
    callback=seconds_between(1, 24 * 3600),
    default="5m",
    show_default=True,
    metavar="DURATION",
    help="How long to wait for the order. The servers keep trying after that.",
)
@api_options
@takes_format
def renew(api: ApiClient, form: str, name: str, timeout_s: float) -> None:
    """Renew an acme-certificate now, with a new key.

    Use it after a leak. The old certificate serves until the new one is issued, and never after that. The
    command succeeds only once every replica of the gateways presents the new one for each host.
    """
    from ..client.renewal import force_renewal

    rows = force_renewal(api, name, timeout_s)
    lines = (
        f"Renewed with a new key: acme-certificate/{row['Name']}, valid until {row['NotAfter']}"
        for row in rows
    )
    show_result(form, {"Renewed": rows}, *lines)


@command.command()
@click.argument("role", type=click.Choice(list(_ROLES)))
@click.option("--service", default="", metavar="NAME", help="The gateway's name.  [default: its kind]")
@click.option("--api", "is_api", is_flag=True, help="Create the token for `weft gateway ingress --api`.")
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the token to FILE, with mode 0600, instead of printing it.",
)
@takes_format
@api_options
def token(api: ApiClient, form: str, role: str, service: str, is_api: bool, out: Path | None) -> None:
    """Create a token for a gateway that is not on its machine's allowlist. Its replicas may share it.

    The token may register this gateway and read the catalog. The command needs `acl = "write"`.
    """
    from weft.kernel.files import write_private

    if is_api and role != "ingress":
        raise click.UsageError("--api requires the role ingress")
    kind, mesh = _ROLES[role]
    service = validate_service_name(service or ("api-gateway" if is_api else kind))
    about = f"{role} gateway {service}"
    name = f"gateway-{role}-{service.replace('.', '_')}"[:_POLICY_NAME_CHARS_MAX]
    _ensure_policy(api, name, about, f'{mesh}service "{service}" {{ policy = "write" }}\n{_READS}')
    row: Token = api.call("PUT", "/v1/acl/token", None, {"Description": about, "Policies": [{"Name": name}]})
    if out is None:
        show_result(form, {"AccessorID": row["AccessorID"], "SecretID": row["SecretID"]}, row["SecretID"])
        return
    try:
        write_private(out, f"{row['SecretID']}\n".encode())
    except EnvironmentProblem:
        api.call("DELETE", f"/v1/acl/token/{row['AccessorID']}")
        raise
    message = f"Wrote {out}: token {row['AccessorID']} for the {about}"
    show_result(form, {"AccessorID": row["AccessorID"], "File": str(out)}, message)


def _ensure_policy(api: ApiClient, name: str, about: str, rules: str) -> None:
    """Creates the ACL policy if it is missing. Raises UsageError if it exists with other rules."""
    policies: list[Policy] = api.get("/v1/acl/policies")
    if all(existing["Name"] != name for existing in policies):
        api.call("PUT", "/v1/acl/policy", None, {"Name": name, "Description": about, "Rules": rules})
        return
    policy: Policy = api.get(f"/v1/acl/policy/name/{name}")
    if policy["Rules"] != rules:
        raise UsageError(
            f"the policy {name} already exists with different rules; if they are right, run: "
            f"weft acl token create --policy {name}"
        )
