"""The options that describe a service instance, and the function that runs one."""

import os
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.api_client.instances import default_id
from weft.host import linux
from weft.kernel.addresses import is_loopback, split_host_port

from ..process import silence_grpc
from . import upstream_users
from .basic import host_option, parse_pair
from .checks import (
    GRPC_PORT,
    ONLY_RUN,
    address_variables,
    check_options,
    grpc_service,
    meta_option,
    parse_http_target,
    ports_option,
    public_port_option,
    public_ports,
    require_port,
)
from .discovery import discovery_address, discovery_options
from .metrics import metrics_variables
from .redirect import listener_options, parse_catch_addresses
from .sidecar import sidecar_config
from .sidecar_environment import restrict_own_environment, surroundings, warn_of_ignored

if TYPE_CHECKING:
    from weft.api_client.client import ApiClient
    from weft_instance.supervisor.application_check import Checks
    from weft_instance.supervisor.instance import Instance, Upstream
    from weft_instance.supervisor.plan import Settings

INSTANCE_OPTIONS = (
    *("port", "upstream", "id", "address", "sidecar_port", "tag", "meta"),
    *("check_http", "check_grpc", "public_port", "redirect_port", "catch"),
    *("mesh_discovery", "discovery_addr", "upstream_user"),
)
"""The options that need `--service`."""
_LIVE_OPTIONS = ("port", "upstream", "tag", "meta", "check_http", "check_grpc", "public_port")
_WITH_COLON = re.compile(r"([^=:@]+@[^=:@]+):([0-9]+)")


def instance_options(function: FC, *, takes_variables: bool = False) -> FC:
    """Adds the options that describe a service instance, such as --service, --port and --upstream.

    `takes_variables` allows `env:VAR` as a port. It is for a command that starts the application, and so can
    set its environment.
    """
    of_port = " env:VAR picks a free port and sets the variable VAR, unless that holds a port already."
    of_upstream = (
        " NAME=env:VAR picks a free port and sets the variable VAR to 127.0.0.1:PORT. "
        "NAME=env:PGHOST:PGPORT sets one variable to the host and one to the port."
    )
    options: tuple[Callable[[FC], FC], ...] = (
        click.option("--service", metavar="NAME", help="Register an instance of this service."),
        ports_option(
            "The application's local port. Without it, the instance receives no calls."
            + of_port * takes_variables,
            takes_variables=takes_variables,
        ),
        click.option(
            "--upstream",
            multiple=True,
            metavar="NAME=PORT",
            help="Let the application call the service NAME at 127.0.0.1:PORT. NAME=127.0.0.2:PORT is "
            f"another loopback address, and NAME=/PATH a Unix socket.{of_upstream * takes_variables} "
            "NAME@PEER is a service of a peered cluster, NAME/ID one instance, and NAME:grpc its port named "
            "grpc. May be repeated.",
        ),
        click.option(
            "--id",
            default="",
            metavar="ID",
            help="The instance's id.  [default: NAME-PORT, or NAME-HOSTNAME-PORT if the registry is on "
            "another machine]",
        ),
        host_option(
            "--address",
            "The address at which other machines reach this one.  [default: the local address used to "
            "reach the registry]",
        ),
        click.option(
            "--sidecar-port",
            type=click.IntRange(1, 65535),
            metavar="PORT",
            help="The port at which other sidecars call this one. Give it where two clusters share a "
            "machine.  [default: from 21000]",
        ),
        click.option("--tag", multiple=True, metavar="TAG", help="A tag for the instance. May be repeated."),
        meta_option,
        check_options,
        public_port_option,
        upstream_users.upstream_user_option,
        partial(discovery_options, starts_application=takes_variables),
    )
    function = listener_options(function)
    for option in reversed(options):
        function = option(function)
    return function


def run_instance(api: ApiClient, service: str, params: Mapping[str, Any]) -> int:
    return supervise(api, build_instance(api, service, params), params)


def supervise(api: ApiClient, instance: Instance, params: Mapping[str, Any]) -> int:
    """Registers the instance, and runs its sidecar until a signal. Raises WeftError."""
    linux.check_kernel()  # first, because the imports need Linux
    settings = build_settings(api, params)
    from weft_instance.supervisor.plan import PROXY_FILE

    obstacle = ""
    if address := params.get("proxy_socket"):
        from weft_instance.shared.attach import attach

        obstacle = attach(address, api, instance, settings, params, surroundings(os.environ))
    if (state_dir := settings.sidecar.state_dir) and os.path.exists(state_dir / PROXY_FILE):  # noqa: PTH110
        from weft_instance.shared.attach import fetch_state

        fetch_state(state_dir)
    inherited = dict(os.environ)
    restrict_own_environment()
    silence_grpc()

    from weft.telemetry import logs
    from weft_instance.supervisor.main import run

    logs.configure(params["log_level"], style=params["log_format"])
    warn_of_ignored(inherited)
    run(api, instance, settings, partial(reparse_options, api, params), obstacle)
    return 0


def build_settings(api: ApiClient, params: Mapping[str, Any]) -> Settings:
    from weft_instance.supervisor.plan import Settings

    return Settings(sidecar_config(params), build_checks(params), discovery_address(params, api.registry))


def reparse_options(
    api: ApiClient, params: Mapping[str, Any], running: Instance, variables: Mapping[str, str]
) -> tuple[Instance, Checks] | None:
    """Returns the instance and checks that result if the WEFT_* `variables` override the options `params`.

    Returns None if they cannot be applied to the `running` instance: they are invalid, name another instance,
    port or registry, or set an option that needs a restart.
    """
    parser = instance_options(click.Command(None))
    rest = dict(variables)
    changed = dict(params)
    context = click.Context(parser)
    try:
        for option in parser.params:
            if (
                option.name in _LIVE_OPTIONS
                and (text := rest.pop(f"WEFT_{option.name.upper()}", None)) is not None
            ):
                value = option.type.split_envvar_value(text) if option.multiple else text or None
                changed[option.name] = option.process_value(context, value)
        changed |= context.params | {"sidecar_port": running.sidecar_port}
        wanted = build_instance(api, running.service, changed)
        checks = build_checks(changed)
    except click.UsageError:
        return None
    discovery = params.get("discovery_addr", "")
    fixed = {
        "WEFT_ID": running.id,
        "WEFT_DISCOVERY_ADDR": discovery,
        "WEFT_MESH_DISCOVERY": discovery and "1",
        upstream_users.VARIABLE: " ".join(params.get("upstream_user", ())),
        **metrics_variables(params),
    }
    if any(rest.pop(name, value) != value for name, value in fixed.items()):
        return None
    if rest.pop("WEFT_HTTP_ADDR", api.registry) != api.registry or rest or wanted.port != running.port:
        return None
    of_discovery = ("discovered", "own_address", "own_checks", "own_tags", "own_meta")
    of_its_rows = ("own_rest", "own_notes", "further_rows")
    kept = ("id", "address", "is_address_given", "local_address", *of_discovery, *of_its_rows)
    return replace(wanted, **{name: getattr(running, name) for name in kept}), checks


def build_checks(params: Mapping[str, Any]) -> Checks:
    """Builds the health checks from --check-http, --check-grpc and --public-port. Raises UsageError."""
    from weft_instance.supervisor.application_check import Checks

    http = params.get("check_http")
    grpc = params.get("check_grpc")
    require_port(params.get("port"), http, grpc)
    path, port = ("", 0) if http is None else parse_http_target(http)
    named = params.get("named_ports", {})
    service = None if grpc is None else grpc_service(grpc)
    public = public_ports(params.get("public_port", ()), params.get("port"), named)
    return Checks(path, port, service, named.get(GRPC_PORT, 0), tuple(named.values())[1:], public)


def build_instance(api: ApiClient, service: str, params: Mapping[str, Any]) -> Instance:
    from weft_instance.supervisor.application_check import LOOPBACK
    from weft_instance.supervisor.instance import Instance, free_port, own_address

    if (params.get("catch") or params.get("catch_catalog")) and not params["redirect_port"]:
        flag = "--catch" if params["catch"] else "--catch-catalog"
        raise click.UsageError(f"{flag} needs --redirect-port, or --redirect of `weft run`")
    upstreams = tuple(map(parse_upstream, params["upstream"]))
    named = params.get("named_ports", {})
    bound = [(host, port) for port in named.values() or [params["port"]] for host in LOOPBACK]
    bound += [(upstream.host, upstream.port) for upstream in upstreams]
    if twice := [port for host, port in bound if port and bound.count((host, port)) > 1]:
        raise click.UsageError(
            f"port {twice[0]} is given twice; the application and each upstream need their own, or "
            f"another loopback address, as in NAME=127.0.0.2:{twice[0]}"
        )
    public = public_ports(params.get("public_port", ()), params["port"], named)
    address = own_address(api.registry)
    instance_id = params["id"] or default_id(service, params["port"] or 0, is_remote=bool(address))
    address = params["address"] or address
    return Instance(
        service=service,
        id=instance_id,
        port=params["port"] or 0,
        named_ports=tuple(named.items()),
        public_ports=tuple(sorted(public)),
        address=address,
        is_address_given=bool(params["address"]),
        sidecar_port=params.get("sidecar_port") or (free_port(address) if address else 0),
        upstreams=upstreams,
        tags=params["tag"],
        meta=tuple(params.get("meta", {}).items()),
        redirect_port=params.get("redirect_port") or 0,
        caught=tuple(parse_catch_addresses(params.get("catch", ())).items()),
    )


def parse_upstream(text: str) -> Upstream:
    """Parses one --upstream value. Raises BadParameter."""
    from weft_instance.supervisor.instance import UPSTREAM_HOST, Upstream

    short = _WITH_COLON.fullmatch(text)
    name, where = short.groups() if short else parse_pair(text, "--upstream", "NAME=PORT")
    if "@" in name and not re.fullmatch("[^@]+@[^@]+", name):
        raise click.BadParameter(f"{text[:80]!r}: must be NAME@PEER=PORT", param_hint="--upstream")
    if "@" in name.partition(":")[2]:
        raise click.BadParameter(
            f"{text[:80]!r}: write the peer first, as in a@west:grpc", param_hint="--upstream"
        )
    if "/" in name and not re.fullmatch("[^/:@]+/[^/:@]+(:[^/]*)?", name):
        raise click.BadParameter(
            f"{text[:80]!r}: must be NAME/ID or NAME/ID:grpc, without a peer", param_hint="--upstream"
        )
    if where.startswith("/"):
        return Upstream(name, socket_path=where)
    if address_variables(where, "--upstream"):
        raise click.BadParameter(ONLY_RUN, param_hint="--upstream")
    try:
        host, port = split_host_port(where if ":" in where else f":{where}")
    except ValueError:
        raise click.BadParameter(
            f"{text[:80]!r}: must be NAME=PORT, NAME=ADDRESS:PORT or NAME=/PATH", param_hint="--upstream"
        ) from None
    if host in ("", "localhost"):
        host = UPSTREAM_HOST
    if not is_loopback(host):
        raise click.BadParameter(
            f"{text[:80]!r}: use a loopback address such as 127.0.0.2, because whoever reaches it calls as "
            "this service",
            param_hint="--upstream",
        )
    return Upstream(name, port, host=str(ip_address(host)))
