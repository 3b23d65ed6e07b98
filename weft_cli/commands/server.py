"""`weft server`: runs one server of a registry cluster, which has one, three or five servers."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.host import linux
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_token
from weft.kernel.text import parse_token_text

from ..options.agent_timeouts import agent_timeout_options, agent_timeouts
from ..options.basic import (
    GroupedCommand,
    HostPort,
    consensus_option,
    host_option,
    log_level_option,
    parse_host_option,
    port_option,
    script_options,
    script_policy,
    validate_name,
    xds_port,
    xds_port_option,
)
from ..options.config_file import config_file_options, definition_paths
from ..options.dns import dns_options, dns_settings
from ..options.limits import limit_options, limit_settings
from ..options.listeners import listener_options, listener_settings
from ..options.snapshots import snapshot_options, snapshot_schedule
from ..options.ui import ui_options, ui_settings
from ..views.output import say
from .audit import audit_options, audit_settings
from .cluster_init import init_options, with_certificate_renewal, with_generated_keys

if TYPE_CHECKING:
    from registry.processes.cluster_init import ManagedKeys
    from registry.processes.server import Registry
    from registry.processes.settings import AclSettings, ClusterSettings, ServerSettings

SERVER_PORT = 8300
EPILOG = """
\b
To set up a cluster, use `weft join`, which runs this command as a systemd unit.
The first server creates the keys. Each further one joins with a token of its own:
  weft join --init 10.0.0.1
  weft join-token create --server > server.token; chmod 600 server.token
  weft join --as-server 10.0.0.1 --token-file server.token

\b
Without systemd, as in a container:
  weft server --data-dir /var/lib/weft --bind 10.0.0.1 --init
  weft server --data-dir /var/lib/weft --bind 10.0.0.2 --join-file server.token

\b
With your own certificates and keys. Each server names the other two with --retry-join:
  weft tls ca create
  weft tls cert create --address 10.0.0.1
  openssl rand -base64 32 > ca.key; cat /proc/sys/kernel/random/uuid > management.token
  chmod 600 ca.key management.token
  weft server --data-dir /var/lib/weft --bind 10.0.0.1 --bootstrap-expect 3
      --retry-join 10.0.0.2 --retry-join 10.0.0.3 --tls-ca weft-server-ca.pem
      --tls-cert dc1-server-0.pem --tls-key dc1-server-0-key.pem
      --ca-key-file ca.key --management-token-file management.token

Every server gets the same weft-server-ca.pem, ca.key and management.token, and a certificate of its own.
"""
_FILE = click.Path(path_type=Path)


@click.command(
    cls=GroupedCommand,
    usual=(
        "--init",
        "--bind",
        "--advertise",
        "--data-dir",
        "--join-file",
        "--config-file",
        "--node-name",
        "--datacenter",
    ),
    epilog=EPILOG,
    context_settings={"auto_envvar_prefix": "WEFT"},
)
@config_file_options(frozenset(("management_token",)))
@click.option(
    "--data-dir",
    type=_FILE,
    required=True,
    metavar="DIR",
    help="Directory for the log and snapshots, mode 0700.",
)
@click.option(
    "--bootstrap-expect",
    type=click.IntRange(0, 7),
    default=0,
    metavar="N",
    help="Form a cluster once N new servers have found each other (1, 3 or 5).",
)
@click.option(
    "--retry-join",
    multiple=True,
    type=HostPort("host or host:port, and the port must be 1 to 65535", default_port=SERVER_PORT),
    callback=lambda _context, _option, addresses: tuple(dict.fromkeys(addresses)),
    metavar="HOST[:PORT]",
    help=f"Another server's address. The default port is {SERVER_PORT}. May be repeated. This server "
    "retries until it gets an answer.",
)
@click.option(
    "--datacenter",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="The name of this datacenter.  "
    "[default: that of the data directory, the join file or --tls-cert; else dc1]",
)
@click.option(
    "--node-name",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="This node's name.  [default: the previous name, or the host name at the first start]",
)
@click.option(
    "--bind",
    default="127.0.0.1",
    show_default=True,
    callback=parse_host_option,
    metavar="HOST",
    help="Listen address for other servers.",
)
@host_option("--advertise", "The address at which other machines reach this server.  [default: --bind]")
@host_option("--client-address", "Listen address for sidecars (gRPC) and clients (HTTPS).  [default: --bind]")
@port_option("--server-port", SERVER_PORT, "Port for other servers (mTLS)")
@port_option("--http-port", 8500, "Port of the plaintext HTTP API, on 127.0.0.1")
@port_option("--https-port", 8501, "Port of the same API over TLS")
@port_option("--grpc-port", 8502, "Port for sidecars and registration (TLS)")
@port_option("--agent-port", 8301, "Port for the leases and certificates of agents (mTLS)")
@port_option(
    "--peering-port", 8504, "Port for peering through mesh gateways, with PeerThroughMeshGateways (TLS)"
)
@listener_options
@xds_port_option
@dns_options
@ui_options
@audit_options
@limit_options
@init_options
@click.option("--tls-ca", type=_FILE, metavar="FILE", help="The root certificate of all servers.")
@click.option(
    "--tls-cert", type=_FILE, metavar="FILE", help="This server's certificate, from `weft tls cert create`."
)
@click.option("--tls-key", type=_FILE, metavar="FILE", help="Private key for --tls-cert, mode 0600.")
@click.option(
    "--ca-key-file",
    "operator_key_file",
    type=_FILE,
    metavar="FILE",
    envvar="WEFT_CA_KEY_FILE",
    help="File with the operator key, which encrypts the CA's key in the log (mode 0600). WEFT_CA_KEY gives "
    "the key itself. Use the same key on every server.  "
    "[env: WEFT_CA_KEY_FILE, WEFT_CA_KEY; or the systemd credential weft-ca-key]",
)
@click.option(
    "--management-token",
    metavar="TOKEN",
    help="The management token. Every user of this machine can see it, so prefer --management-token-file.",
)
@click.option(
    "--management-token-file",
    type=_FILE,
    metavar="FILE",
    help="File with a token that has all permissions. Without one, create the first token with: weft acl "
    "bootstrap",
)
@click.option(
    "--acl-default-policy",
    type=click.Choice(["allow", "deny"]),
    default="deny",
    show_default=True,
    help="The action for requests that match no rule of their token. Use the same value on every server.",
)
@click.option(
    "--acl-enable-key-list-policy",
    "key_list_policy",
    is_flag=True,
    envvar="WEFT_ACL_ENABLE_KEY_LIST_POLICY",
    help="Require `list` or `write` on a prefix to read its keys in one request.",
)
@click.option("--no-peering", is_flag=True, help="Refuse peering tokens and streams to other clusters.")
@click.option(
    "--default-intention",
    type=click.Choice(["allow", "deny"]),
    default="deny",
    show_default=True,
    help="The action for calls that match no intention. Use the same value on every server.",
)
@agent_timeout_options
@snapshot_options
@script_options
@consensus_option
@click.option(
    "--ready-file",
    type=_FILE,
    metavar="FILE",
    help="Write the server's addresses to FILE as JSON once it listens.",
)
@log_level_option()
def command(**params: Any) -> None:
    """Run one server of a registry cluster. The cluster loses no data while a majority survives.

    SIGINT and SIGTERM stop the server. A leader transfers leadership first.
    """
    linux.check_system()
    # Silence gRPC's C core, which prints failed connections to stderr. Weft logs them itself.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")

    from registry.processes.server import Registry
    from weft.telemetry import logs

    from ..daemon import serve

    params, own = with_generated_keys(params)
    settings = build_settings(params, own)
    logs.configure(params["log_level"])
    announce = with_certificate_renewal(own, _print_banner) if own else _print_banner
    serve(lambda: Registry.start(settings), announce, params["ready_file"])


def build_settings(params: dict[str, Any], own: ManagedKeys | None = None) -> ServerSettings:
    """Builds the server's settings from the command's options. Raises ConfigError if they conflict."""
    from registry.processes.settings import ServerSettings

    return ServerSettings(
        data_dir=params["data_dir"],
        http_port=params["http_port"],
        grpc_port=params["grpc_port"],
        datacenter=params["datacenter"],
        node_name=params["node_name"],
        leaf_ttl=None,
        default_allow=params["default_intention"] == "allow",
        operator_key_file=params["operator_key_file"],
        cluster=_cluster_settings(params, own),
        agent_port=params["agent_port"],
        xds_port=xds_port(params["xds_port"], params["http_port"]),
        agent_timeouts=agent_timeouts(params),
        dns=dns_settings(params),
        ui=ui_settings(params),
        listeners=listener_settings(params),
        acl=_acl_settings(params),
        scripts=script_policy(params),
        consensus=params["consensus"],
        definitions=definition_paths(params),
        audit=audit_settings(params, params["data_dir"] / "audit.log"),
        limits=limit_settings(params),
        snapshots=snapshot_schedule(params),
        peering=not params["no_peering"],
        peering_port=params["peering_port"],
    )


def _cluster_settings(params: dict[str, Any], own: ManagedKeys | None) -> ClusterSettings:
    from registry.identity.server_files import ServerFiles
    from registry.processes.settings import ClusterSettings
    from weft.kernel.clock import SystemClock
    from weft.protocol.peers import server_name

    return ClusterSettings(
        bind=params["bind"],
        server_port=params["server_port"],
        advertise=_advertise_address(params["bind"], params["advertise"]),
        client_address=params["client_address"] or params["bind"],
        https_port=params["https_port"],
        files=ServerFiles(
            params["tls_ca"],
            params["tls_cert"],
            params["tls_key"],
            server_name(params["datacenter"]),
            SystemClock(),
        ),
        bootstrap_expect=params["bootstrap_expect"],
        retry_join=params["retry_join"],
        own=own,
    )


def _advertise_address(bind: str, advertise: str) -> str:
    if not advertise and bind in ("0.0.0.0", "::"):
        raise ConfigError(
            f"--bind {bind} is a wildcard address: set --advertise to the address that others should use"
        )
    return advertise or bind


def _acl_settings(params: dict[str, Any]) -> AclSettings:
    from registry.identity.management import ManagementToken
    from registry.processes.settings import AclSettings

    token = params["management_token"]
    file = params["management_token_file"]
    if token and file:
        raise ConfigError("specify one of --management-token-file and --management-token, not both")
    secret = read_token(file) if file else parse_token_text(token or "", "--management-token")
    if token is not None and not secret:
        raise ConfigError("--management-token: is empty; pass a token, or omit the option")
    return AclSettings(
        default_allow=params["acl_default_policy"] == "allow",
        management=ManagementToken(secret) if secret else None,
        key_list_policy=params["key_list_policy"],
    )


def _print_banner(registry: Registry) -> None:
    settings = registry.settings
    say(
        f"weft server listens: servers {registry.log.address}, HTTPS https://{registry.https}, HTTP "
        f"http://{registry.http}, gRPC {registry.grpc} (TLS), DNS {registry.dns or 'off'}, "
        f"agents {registry.agents}, datacenter {settings.datacenter}, node {registry.node}, "
        f"server {registry.log.server_id}, "
        f"data in {settings.data_dir}"
    )
