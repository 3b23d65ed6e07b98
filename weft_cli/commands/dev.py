"""`weft dev`: the whole control plane in one process on loopback."""

import os
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.kernel.addresses import is_loopback
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_token

from ..options.agent_timeouts import agent_timeout_options, agent_timeouts
from ..options.basic import (
    GroupedCommand,
    consensus_option,
    host_option,
    log_level_option,
    parse_pair,
    parse_seconds,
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
from ..options.listeners import listener_settings, socket_options
from ..options.ui import ui_options, ui_settings
from ..views.output import say
from .audit import audit_options, audit_settings

if TYPE_CHECKING:
    from registry.processes.server import Registry

EPILOG = """
\b
Look around:
  weft catalog services
  weft intention create --deny web orders
  curl http://127.0.0.1:8500/v1/catalog/services

Without --data-dir, all state is lost when the process exits, including service identities.
"""


def _parse_leaf_ttl(_context: click.Context, _option: click.Parameter, text: str | None) -> timedelta | None:
    if text is None:
        return None
    from ca.authority import LEAF_TTL_MAX, LEAF_TTL_MIN
    from weft.kernel.durations import format_duration

    ttl = timedelta(seconds=parse_seconds(text))
    if not LEAF_TTL_MIN <= ttl <= LEAF_TTL_MAX:
        minimum, maximum = (format_duration(limit.total_seconds()) for limit in (LEAF_TTL_MIN, LEAF_TTL_MAX))
        raise click.BadParameter(f"must be between {minimum} and {maximum}")
    return ttl


@click.command(
    cls=GroupedCommand,
    usual=("--data-dir", "--http-port", "--default-intention", "--acl", "--log-level"),
    epilog=EPILOG,
    context_settings={"auto_envvar_prefix": "WEFT"},
)
@config_file_options()
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Store all state here, including keys (mode 0600). The registry acknowledges a write once it is "
    "on disk.",
)
@port_option("--http-port", 8500, "Port of the HTTP API")
@port_option("--grpc-port", 8502, "Port of the gRPC API")
@socket_options
@dns_options
@ui_options
@audit_options
@limit_options
@click.option(
    "--datacenter",
    default="dc1",
    show_default=True,
    callback=validate_name,
    metavar="NAME",
    help="The name of this datacenter.",
)
@click.option(
    "--node-name",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="This node's name.  [default: the host name]",
)
@click.option(
    "--leaf-ttl",
    callback=_parse_leaf_ttl,
    metavar="DURATION",
    help="How long a service's certificate is valid.  [default: the CA's setting, initially 72h]",
)
@click.option(
    "--ca-key-file",
    "operator_key_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    envvar="WEFT_CA_KEY_FILE",
    help="File with the operator key, which encrypts the CA's key in the log (mode 0600). WEFT_CA_KEY gives "
    "the key itself.  [env: WEFT_CA_KEY_FILE, WEFT_CA_KEY; default: the systemd credential weft-ca-key, "
    "else a key created in the data directory]",
)
@click.option("--no-peering", is_flag=True, help="Refuse peering tokens and streams to other clusters.")
@click.option(
    "--default-intention",
    type=click.Choice(["allow", "deny"]),
    default="allow",
    show_default=True,
    help="The action for calls that match no intention.",
)
@click.option(
    "--acl", is_flag=True, help="Enable access control. Create the first token with: weft acl bootstrap"
)
@click.option(
    "--acl-default-policy",
    type=click.Choice(["allow", "deny"]),
    default="deny",
    show_default=True,
    help="With --acl: the action for requests that match no rule of their token.",
)
@click.option(
    "--acl-enable-key-list-policy",
    "key_list_policy",
    is_flag=True,
    envvar="WEFT_ACL_ENABLE_KEY_LIST_POLICY",
    help="With --acl: require `list` or `write` on a prefix to read its keys in one request.",
)
@click.option(
    "--management-token-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="With --acl: file with a token that has all permissions (mode 0600).",
)
@script_options
@consensus_option
@click.option(
    "--agent-port",
    type=click.IntRange(0, 65535),
    default=0,
    metavar="PORT",
    help="Port on which agents renew their leases (mTLS); 0 picks a free port.",
)
@xds_port_option
@agent_timeout_options
@host_option("--client-address", "Another loopback address for HTTP and DNS, such as 127.0.0.2.")
@click.option("--node-id", type=click.UUID, help="The id of this node.  [default: a new one]")
@click.option(
    "--node-meta", multiple=True, metavar="KEY=VALUE", help="Metadata of this node. May be repeated."
)
@click.option(
    "--cluster-id", type=click.UUID, help="The id that names the trust domain. Used at the first start only."
)
# --short-token allows a short management token. The launcher needs it: test harnesses use "root".
@click.option("--short-token", is_flag=True, hidden=True)
@click.option(
    "--ready-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write connection details to FILE as JSON once all ports listen: http, grpc, registry_ca_pem.",
)
@log_level_option("warning")
def command(
    data_dir: Path | None,
    http_port: int,
    grpc_port: int,
    datacenter: str,
    node_name: str,
    leaf_ttl: timedelta | None,
    operator_key_file: Path | None,
    default_intention: str,
    acl: bool,
    acl_default_policy: str,
    key_list_policy: bool,
    management_token_file: Path | None,
    consensus: str,
    agent_port: int,
    ready_file: Path | None,
    log_level: str,
    **others: Any,
) -> None:
    """Run registry, CA and API on this machine, with no setup.

    The process listens on loopback only. SIGINT and SIGTERM stop it.
    """
    # Silence gRPC's C core, which writes to stderr directly, and would block if nobody reads it.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")

    from registry.identity.management import ManagementToken
    from registry.processes.server import Registry
    from registry.processes.settings import AclSettings, ServerSettings
    from weft.telemetry import logs

    from ..daemon import serve

    if management_token_file and not acl:
        raise ConfigError("--management-token-file requires --acl; without it, access control is off")
    loopback = others["client_address"] or "127.0.0.1"
    if not is_loopback(loopback):
        raise ConfigError(f"--client-address {loopback}: must be a loopback address; or use weft server")
    secret = read_token(management_token_file) if management_token_file else ""
    management = ManagementToken(secret, may_be_short=others["short_token"]) if secret else None
    settings = ServerSettings(
        data_dir=data_dir,
        http_port=http_port,
        grpc_port=grpc_port,
        datacenter=datacenter,
        node_name=node_name,
        leaf_ttl=leaf_ttl,
        default_allow=default_intention == "allow",
        operator_key_file=operator_key_file,
        dns=dns_settings(others),
        ui=ui_settings(others),
        listeners=listener_settings(others),
        peering=not others["no_peering"],
        acl=AclSettings(acl_default_policy == "allow", management, key_list_policy) if acl else None,
        scripts=script_policy(others),
        consensus=consensus,
        audit=audit_settings(others, None),
        agent_port=agent_port,
        xds_port=xds_port(others["xds_port"], http_port),
        agent_timeouts=agent_timeouts(others),
        definitions=definition_paths(others),
        limits=limit_settings(others),
        loopback=loopback,
        node_id=str(others["node_id"] or ""),
        node_meta=dict(sorted(parse_pair(pair, "--node-meta") for pair in others["node_meta"])),
        cluster_id=str(others["cluster_id"] or ""),
    )
    logs.configure(log_level)
    serve(lambda: Registry.start(settings), _print_banner, ready_file)


def _print_banner(registry: Registry) -> None:
    settings = registry.settings
    storage = f"data in {settings.data_dir}" if settings.data_dir else "nothing is kept"
    say(
        f"weft dev is ready: HTTP http://{registry.http}, gRPC {registry.grpc} (TLS), "
        f"DNS {registry.dns or 'off'}, "
        f"datacenter {settings.datacenter}, node {registry.node}, {storage}"
    )
