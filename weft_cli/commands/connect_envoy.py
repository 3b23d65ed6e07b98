"""`weft connect envoy`: runs an unmodified Envoy as a sidecar. The flags are those of Consul's command."""

import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import orjson

from weft.api_client import local_secret
from weft.api_client.client import ApiClient, ApiError
from weft.host.linux import memfd_create
from weft.kernel.addresses import bracket_host
from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft.kernel.files import read_certificates
from weft.protocol.node_names import to_node_name

from ..client.api_options import api_options
from ..client.permissions import warn_if_management_token
from ..options.connect import (
    GoFlagsCommand,
    Sidecar,
    find_sidecar,
    grpc_address_option,
    parse_address,
    xds_address,
)
from ..views.output import say, show_json

if TYPE_CHECKING:
    from registry.ads.bootstrap import EnvoyOptions, ExposedPath

VERSION_TIMEOUT_S = 30.0
READY_KEY = "envoy_ready_bind_addr"
PROMETHEUS_KEY = "envoy_prometheus_bind_addr"
TAGS_KEY = "envoy_stats_tags"
_HOT_RESTART_FLAGS = ("--restart-epoch", "--base-id", "--use-dynamic-base-id", "--disable-hot-restart")
EPILOG = """
\b
For a registered instance `web` that has a SidecarService:
  weft connect envoy --sidecar-for web
  weft connect envoy --sidecar-for web --admin-bind localhost:19001 -- --log-level debug
"""


@click.command(cls=GoFlagsCommand, usual=("--sidecar-for", "--proxy-id", "--node-name"), epilog=EPILOG)
@click.option(
    "--sidecar-for",
    default="",
    envvar="CONNECT_SIDECAR_FOR",
    show_envvar=True,
    metavar="ID",
    help="The instance that Envoy serves.",
)
@click.option(
    "--proxy-id",
    default="",
    envvar="CONNECT_PROXY_ID",
    show_envvar=True,
    metavar="ID",
    help="The id of the sidecar's own registration. It takes precedence over --sidecar-for.",
)
@click.option("--node-name", default="", metavar="NAME", help="Fail unless the agent is this node.")
@click.option("--bootstrap", is_flag=True, help="Print the bootstrap and exit. It holds the token.")
@click.option(
    "--admin-bind",
    default="localhost:19000",
    show_default=True,
    metavar="ADDRESS",
    help="Envoy's admin port, as HOST:PORT or unix://PATH. Each Envoy needs its own.",
)
@click.option("--admin-access-log-path", default="", metavar="FILE", help="Log admin requests to FILE.")
@click.option("--envoy-binary", default="envoy", show_default=True, metavar="FILE", help="The Envoy binary.")
@click.option("--envoy-version", default="", metavar="VERSION", help="Check this version, not the program's.")
@click.option("--ignore-envoy-compatibility", is_flag=True, help="Leave the version check to the agent.")
@grpc_address_option
@click.option(
    "--grpc-ca-file",
    type=click.Path(path_type=Path),
    envvar="CONSUL_GRPC_CACERT",
    show_envvar=True,
    metavar="FILE",
    help="The root certificate for an https:// --grpc-addr.",
)
@click.option("--no-central-config", is_flag=True, help="Do not read bootstrap keys from proxy-defaults.")
@click.option(
    "--prometheus-backend-port",
    type=click.IntRange(0, 65535),
    default=0,
    metavar="PORT",
    help=f"Answer scrapes of {PROMETHEUS_KEY} from this local port, not from Envoy.",
)
@click.option(
    "--prometheus-scrape-path",
    default="/metrics",
    show_default=True,
    metavar="PATH",
    help=f"The path of the metrics at {PROMETHEUS_KEY}.",
)
@click.option("--gateway", hidden=True)
@click.option("--address", hidden=True, expose_value=False)  # Nomad passes this gateway flag to sidecars too
@api_options
@click.argument("arguments", nargs=-1, metavar="[-- ENVOY_ARGUMENTS]")
def envoy(api: ApiClient, arguments: tuple[str, ...], **params: Any) -> None:
    """Run Envoy as the sidecar of a registered instance.

    The command builds Envoy's bootstrap and then execs Envoy. Envoy gets its configuration and certificates
    from the local agent. The token needs service:write on the service. Root needs none for a service on this
    machine's allowlist.
    """
    from registry.ads.bootstrap import envoy_bootstrap

    if params["gateway"]:
        raise click.UsageError("Envoy is supported only as a sidecar: run `weft gateway` for a gateway")
    if not params["sidecar_for"] and not params["proxy_id"]:
        raise click.UsageError("specify --sidecar-for or --proxy-id")
    program = "" if params["bootstrap"] else _find_envoy(params["envoy_binary"])
    if not params["ignore_envoy_compatibility"] and (program or params["envoy_version"]):
        _check_version(params["envoy_version"] or _envoy_version(program))
    instance_id = params["proxy_id"] or params["sidecar_for"]
    api = local_secret.for_instance(api, instance_id, or_service=params["sidecar_for"])
    sidecar = find_sidecar(api, params["sidecar_for"], params["proxy_id"])
    if params["node_name"] and to_node_name(params["node_name"]) != to_node_name(sidecar.node):
        raise ConfigError(f"--node-name: the agent is node {sidecar.node}; run this on {params['node_name']}")
    document = envoy_bootstrap(_envoy_options(api, sidecar, params))
    warn_if_management_token(api, "Envoy's bootstrap", f"the identity of {sidecar.service}")
    if program:
        _exec_envoy(program, orjson.dumps(document), arguments)
    else:
        show_json(document)


def _envoy_options(api: ApiClient, sidecar: Sidecar, params: Mapping[str, Any]) -> EnvoyOptions:
    from registry.ads.bootstrap import EnvoyOptions

    config = ({} if params["no_central_config"] else _proxy_defaults(api)) | sidecar.config
    keys = (READY_KEY, PROMETHEUS_KEY)
    if unused := sorted(key for key in config if key.startswith("envoy_") and key not in (*keys, TAGS_KEY)):
        say(f"weft: ignoring {', '.join(unused)}; extend the bootstrap with -- --config-yaml", err=True)
    ready, prometheus = (parse_address(str(config[key]), key) if config.get(key) else None for key in keys)
    return EnvoyOptions(
        proxy_id=sidecar.id,
        service=sidecar.service,
        agent=xds_address(api, sidecar, params["grpc_addr"]),
        admin=parse_address(params["admin_bind"], "--admin-bind"),
        token=api.token,
        agent_ca_pem=_read_ca(params["grpc_ca_file"]) if params["grpc_addr"].startswith("https://") else "",
        admin_access_log=params["admin_access_log_path"],
        ready=ready,
        prometheus=prometheus,
        prometheus_path=params["prometheus_scrape_path"],
        prometheus_backend_port=params["prometheus_backend_port"],
        exposed=[
            _exposed_path(block, config.get("bind_address") or sidecar.address) for block in sidecar.exposed
        ],
        stats_tags=_stats_tags(config.get(TAGS_KEY) or []),
    )


def _exposed_path(fields: Mapping[str, Any], host: str) -> ExposedPath:
    """Parses one item of Proxy.Expose.Paths. Raises ConfigError. The agent's health checks reach
    network-isolated Nomad jobs through these paths."""
    from registry.ads.bootstrap import ExposedPath

    label = "Proxy.Expose.Paths"
    path = fields.get("path")
    protocol = fields.get("protocol") or "http"
    if not isinstance(path, str) or not path.startswith("/") or protocol not in ("http", "http2", "grpc"):
        raise ConfigError(f"{label}: Path must begin with /, and Protocol must be http or http2")
    host = bracket_host(host) or "0.0.0.0"
    return ExposedPath(
        listener=parse_address(f"{host}:{fields.get('listenerport') or ''}", f"{label}: ListenerPort"),
        path=path.partition("?")[0],
        application=parse_address(
            f"127.0.0.1:{fields.get('localpathport') or ''}", f"{label}: LocalPathPort"
        ),
        is_http2=protocol != "http",
    )


def _stats_tags(tags: object) -> dict[str, str]:
    """Parses NAME=VALUE tags. As in Consul, a name alone has the value 1."""
    tag_list = tags if isinstance(tags, list) else [tags]
    pairs = (str(tag).partition("=") for tag in tag_list)
    return {
        name.lower(): value if equals else "1"
        for name, equals, value in pairs
        if name and (value or not equals)
    }


def _proxy_defaults(api: ApiClient) -> dict[str, Any]:
    """Returns the Config of proxy-defaults, or {} on a refusal, so that Envoy can start without servers."""
    try:
        return dict(api.get("/v1/config/proxy-defaults/global", stale="").get("Config") or {})
    except ApiError as error:
        if error.status != 404:
            reason = "this version of the servers needs mesh:read" if error.status == 403 else error.text
            say(f"weft: failed to read proxy-defaults; ignoring its envoy_* keys: {reason}", err=True)
        return {}


def _read_ca(file: Path | None) -> str:
    if file is None:
        raise ConfigError("--grpc-addr with https:// needs --grpc-ca-file; the agent's own port is plaintext")
    return read_certificates(file, "--grpc-ca-file").decode()


def _find_envoy(name: str) -> str:
    if program := shutil.which(name):
        return program
    raise EnvironmentProblem(f"cannot find the program {name}: install Envoy, or pass --envoy-binary")


def _envoy_version(program: str) -> str:
    try:
        command = [program, "--version"]
        done = subprocess.run(command, capture_output=True, timeout=VERSION_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise EnvironmentProblem(f"failed to run {program} ({error}): pass --envoy-binary") from error
    if match := re.search(rb"version: \w*/([\w.-]+)/", done.stdout):
        return match[1].decode()
    raise ConfigError(f"{program} --version shows no Envoy version: pass --envoy-binary or --envoy-version")


def _check_version(version: str) -> None:
    from registry.xds.contract import check_envoy, is_untested
    from weft.protocol.data_planes import ENVOY_VERSIONS

    check_envoy(version)
    if is_untested(version):
        remedy = f"if `weft proxies` shows a refusal, use {ENVOY_VERSIONS[0]}"
        say(f"weft: Envoy {version} is newer than Weft knows; {remedy}", err=True)


def _exec_envoy(program: str, bootstrap: bytes, arguments: Sequence[str]) -> None:
    """Replaces this process with Envoy. The bootstrap holds the token, so Envoy reads it from a memfd."""
    # Hot restart is off by default, because each Envoy on a machine would then need its own --base-id.
    is_chosen = any(argument.startswith(_HOT_RESTART_FLAGS) for argument in arguments)
    hot_restart = [] if is_chosen else ["--disable-hot-restart"]
    try:
        with os.fdopen(memfd_create("bootstrap", inheritable=True), "wb", buffering=0) as file:
            file.write(bootstrap)
            path = f"/dev/fd/{file.fileno()}"
            os.execv(program, [program, "--config-path", path, *hot_restart, *arguments])
    except OSError as error:
        raise EnvironmentProblem(f"failed to run {program} ({error.strerror}): set --envoy-binary") from error
