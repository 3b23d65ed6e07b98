"""`weft agent`: runs on each machine that is not a registry server."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.host import linux
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, default_code
from weft.kernel.files import read_token
from weft.kernel.text import parse_token_text

from ..options.basic import (
    GroupedCommand,
    host_option,
    log_level_option,
    port_option,
    script_options,
    script_policy,
    seconds_between,
    validate_name,
    xds_port,
    xds_port_option,
)
from ..options.config_file import config_file_options, definition_paths
from ..options.dns import agent_dns_options, dns_settings
from ..options.listeners import listener_options, listener_settings
from ..options.servers import HTTPS_PORT, parse_server_address
from ..options.ui import agent_ui_options, ui_settings
from ..views.output import say
from .audit import agent_audit_options, audit_settings

if TYPE_CHECKING:
    from registry.processes.agent import AgentProcess, AgentSettings, HttpsSettings

SYNC_INTERVAL_S_MIN = 0.1
SYNC_INTERVAL_S_MAX = 24 * 3600.0
EPILOG = """
\b
On a machine with services, beside a cluster of three servers:
  weft join-token create --node vm-1 > vm-1.join
  weft agent --data-dir /var/lib/weft-agent --node-name vm-1 --join-token-file vm-1.join
      --server 10.0.0.1 --server 10.0.0.2 --server 10.0.0.3
  weft services register --name orders --port 9001
  curl http://127.0.0.1:8500/v1/health/service/orders

The agent stores registrations in its data directory and syncs them to the servers. If the servers lose a
registration, the agent sends it again. The agent forwards requests that are not about this machine to a
reachable server.
"""
_FILE = click.Path(path_type=Path)


def _parse_servers(
    _context: click.Context, _option: click.Parameter, texts: tuple[str, ...]
) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(parse_server_address, texts)))


@click.command(
    cls=GroupedCommand,
    usual=("--server", "--join-token-file", "--data-dir", "--config-file", "--node-name", "--datacenter"),
    epilog=EPILOG,
    context_settings={"auto_envvar_prefix": "WEFT"},
)
@config_file_options()
@click.option(
    "--data-dir",
    type=_FILE,
    required=True,
    metavar="DIR",
    help="Directory for registrations and tokens, mode 0700.",
)
@click.option(
    "--server",
    "servers",
    multiple=True,
    required=True,
    envvar="WEFT_SERVER",
    callback=_parse_servers,
    metavar="HOST[:PORT]",
    help=f"A server's HTTPS address. The default port is {HTTPS_PORT}. May be repeated. The agent retries "
    "until one server answers, and learns the other servers from it.",
)
@click.option(
    "--datacenter",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="The servers' datacenter, as named in their certificates.  [default: that of the server which the "
    "join token pins; dc1 without a join token]",
)
@click.option(
    "--node-name",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="This node's name. It must be unique.  [default: the previous name, or the host name at the "
    "first start]",
)
@host_option(
    "--advertise",
    "The address at which other machines reach this one.  [default: the local address used to reach a "
    "server]",
)
@host_option("--client-address", "Listen address for DNS and HTTPS.  [default: 127.0.0.1]")
@port_option("--http-port", 8500, "Port of the HTTP API, on 127.0.0.1")
@port_option("--https-port", 8501, "Port of the same API over TLS, if --tls-cert is given")
@listener_options
@xds_port_option
@agent_dns_options
@agent_ui_options
@click.option(
    "--tls-ca",
    type=_FILE,
    metavar="FILE",
    help="The servers' root certificate, from `weft tls ca create`.  [default: the root received when "
    "joining]",
)
@click.option(
    "--join-token-file",
    type=_FILE,
    metavar="FILE",
    help="File with the output of `weft join-token create` (mode 0600). The agent joins with it, and "
    "reads it again if its certificate has expired. It replaces --tls-ca and --agent-token-file.",
)
@click.option(
    "--join-token",
    metavar="TOKEN",
    help="The join token. Every user of this machine can see it, so prefer --join-token-file.",
)
@click.option(
    "--ephemeral",
    is_flag=True,
    help="For a machine that comes and goes. Its node leaves at a shutdown, and is removed minutes after "
    "it died. A reusable join token may then admit its name again.",
)
@click.option(
    "--tls-cert", type=_FILE, metavar="FILE", help="Certificate for this agent's HTTPS listener (PEM)."
)
@click.option("--tls-key", type=_FILE, metavar="FILE", help="Private key for --tls-cert, mode 0600.")
@click.option(
    "--agent-token-file",
    type=_FILE,
    metavar="FILE",
    help="Token with which the agent updates its node (mode 0600). It needs node:write on the node and "
    "service:read on all services.",
)
@click.option(
    "--default-token-file",
    type=_FILE,
    metavar="FILE",
    help="Token for this machine's requests that carry none.  [default: the anonymous token]",
)
@click.option(
    "--definitions-token-file",
    type=_FILE,
    metavar="FILE",
    help="Token for services whose definition file gives none.  [default: the default token]",
)
@script_options
@click.option(
    "--sync-interval",
    default="60s",
    show_default=True,
    callback=seconds_between(SYNC_INTERVAL_S_MIN, SYNC_INTERVAL_S_MAX),
    metavar="DURATION",
    help="How often the agent compares its registrations with the servers'. Random jitter adds up to one "
    "more interval.",
)
@click.option(
    "--acl-down-policy",
    type=click.Choice(["allow", "deny", "extend-cache", "async-cache"]),
    default="extend-cache",
    show_default=True,
    help="How the agent authorizes requests while no server is reachable. allow gives each request the "
    "rights of the default policy allow. deny refuses all requests. extend-cache uses a token's cached "
    "permissions. async-cache does too, and never waits for a server if the token is cached.",
)
@agent_audit_options
@click.option(
    "--ready-file",
    type=_FILE,
    metavar="FILE",
    help="Write the agent's addresses to FILE as JSON once it listens.",
)
@log_level_option()
def command(**params: Any) -> None:
    """Run the agent of one machine.

    The agent stores this machine's services and runs their health checks. It forwards other requests to the
    servers.

    SIGINT and SIGTERM stop the agent. Its services stay registered, so a restart does not remove them.
    With --ephemeral, the node leaves unless the agent returns within about 14 s, or a sidecar still runs.
    """
    linux.check_system()
    # Silence gRPC's C core, which writes to stderr directly, and would block if nobody reads it.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")

    from registry.processes.agent import AgentProcess
    from weft.telemetry import logs

    from ..daemon import serve

    settings = build_settings(params)
    logs.configure(params["log_level"])
    serve(lambda: AgentProcess.start(settings), _print_banner, params["ready_file"])


def build_settings(params: dict[str, Any]) -> AgentSettings:
    """Builds the agent's settings from the command's options. Raises ConfigError if they conflict."""
    from registry.agent.sync.callers import DownPolicy
    from registry.agent.sync.server_client import Trust
    from registry.processes.agent import AgentSettings

    return AgentSettings(
        data_dir=params["data_dir"],
        servers=params["servers"],
        trust=Trust(params["tls_ca"], ""),
        datacenter=params["datacenter"],
        node_name=params["node_name"],
        advertise=params["advertise"],
        client_address=params["client_address"] or "127.0.0.1",
        http_port=params["http_port"],
        xds_port=xds_port(params["xds_port"], params["http_port"]),
        https=_https_settings(params),
        dns=dns_settings(params),
        ui=ui_settings(params),
        audit=audit_settings(params, params["data_dir"] / "audit.log"),
        listeners=listener_settings(params),
        sync_interval_s=params["sync_interval"],
        scripts=script_policy(params),
        definitions=definition_paths(params),
        join_token=_join_token(params),
        join_token_file=params["join_token_file"],
        is_ephemeral=params["ephemeral"],
        down_policy=DownPolicy(params["acl_down_policy"]),
        tokens=_read_tokens(params),
    )


def _join_token(params: dict[str, Any]) -> str:
    """Returns the token from --join-token or --join-token-file, or "". Raises ConfigError."""
    from registry.agent.join.files import FILE

    text = params["join_token"]
    file = params["join_token_file"]
    if text and file:
        raise ConfigError("specify one of --join-token-file and --join-token, not both")
    if not file:
        return parse_token_text(text or "", "--join-token")
    # Skip the token file if the agent has already joined. The agent reports it if it must join again.
    with default_code(Code.JOIN_TOKEN_NEEDED):
        return "" if (params["data_dir"] / FILE).exists() else read_token(file)


def _https_settings(params: dict[str, Any]) -> HttpsSettings | None:
    from registry.processes.agent import HttpsSettings

    certificate = params["tls_cert"]
    key = params["tls_key"]
    if (certificate is None) != (key is None):
        raise ConfigError("--tls-cert and --tls-key must be specified together")
    return HttpsSettings(params["https_port"], certificate, key) if certificate else None


def _read_tokens(params: dict[str, Any]) -> dict[str, str]:
    files = {
        "agent": params["agent_token_file"],
        "default": params["default_token_file"],
        "config_file_service_registration": params["definitions_token_file"],
    }
    return {kind: read_token(file) for kind, file in files.items() if file}


def _print_banner(process: AgentProcess) -> None:
    settings = process.settings
    https = process.https or "off"
    dns = process.dns or "off"
    say(
        f"weft agent listens: HTTP http://{process.http}, HTTPS {https}, DNS {dns}, "
        f"datacenter {process.node.datacenter}, node {process.node.name} ({process.node.address}), "
        f"servers {', '.join(settings.servers)}, data in {settings.data_dir}"
    )
