"""The options that describe a service instance, and the function that runs one."""

import os
import pwd
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.host import linux
from weft.kernel.addresses import is_loopback, split_host_port

from ..client.api import TOKEN_FILE_VARIABLES, TOKEN_VARIABLES
from ..client.instances import default_id
from ..client.local_secret import await_secret
from ..options.basic import host_option, parse_pair
from ..options.checks import (
    GRPC_PORT,
    ONLY_RUN,
    check_options,
    grpc_service,
    meta_option,
    parse_http_target,
    port_variable,
    ports_option,
    public_port_option,
    public_ports,
    require_port,
)
from ..options.discovery import discovery_address, discovery_options
from ..options.metrics import metrics_variables
from ..options.redirect import listener_options, parse_catch_addresses
from ..options.sidecar_environment import OWN_PREFIX, warn_of_ignored

if TYPE_CHECKING:
    from ..client.api import ApiClient
    from ..redirect.controller import RedirectController
    from .application_check import Checks
    from .instance import Instance, Upstream

INSTANCE_OPTIONS = (
    *("port", "upstream", "id", "address", "sidecar_port", "tag", "meta"),
    *("check_http", "check_grpc", "public_port", "redirect_port", "catch"),
    *("mesh_discovery", "discovery_addr"),
)
"""The options that need `--service`."""
_LIVE_OPTIONS = ("port", "upstream", "tag", "meta", "check_http", "check_grpc", "public_port")
_WITH_COLON = re.compile(r"([^=:@]+@[^=:@]+):([0-9]+)")
# Matches the environment variables of Weft and of Consul's tools that hold a secret or name its file.
_SECRET = re.compile(r"(WEFT|CONSUL)_.*(TOKEN|KEY|CREDENTIAL|AUTH|LOGIN|JOIN_FILE).*|CREDENTIALS_DIRECTORY")


def instance_options(function: FC, *, takes_variables: bool = False) -> FC:
    """Adds the options that describe a service instance, such as --service, --port and --upstream.

    `takes_variables` allows `env:VAR` as a port. It is for a command that starts the application, and so can
    set its environment.
    """
    of_port = " env:VAR picks a free port and sets the variable VAR, unless that holds a port already."
    of_upstream = " NAME=env:VAR picks a free port and sets the variable VAR to 127.0.0.1:PORT."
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
        partial(discovery_options, starts_application=takes_variables),
    )
    function = listener_options(function)
    for option in reversed(options):
        function = option(function)
    return function


def run_instance(api: ApiClient, service: str, application: Sequence[str], params: Mapping[str, Any]) -> int:
    return supervise(api, build_instance(api, service, params), application, params)


def supervise(
    api: ApiClient,
    instance: Instance,
    application: Sequence[str],
    params: Mapping[str, Any],
    user: pwd.struct_passwd | None = None,
    holder: RedirectController | None = None,
) -> int:
    """Registers the instance, and runs its sidecar and its application, if any.
    Returns the exit code after a signal or the application's exit. Raises WeftError.
    """
    import asyncio

    linux.check_kernel()

    import structlog

    from weft.host.import_path import without_working_directory
    from weft.host.systemd import child_environment
    from weft.telemetry import logs

    from ..options.sidecar import sidecar_flags
    from .application import Program
    from .child_process import exit_with_signal
    from .fork import fork_sidecar
    from .hot_restart import SUCCESSOR_VARIABLE
    from .instance import Registration
    from .supervisor import InstanceSupervisor, SupervisorSettings

    checks = build_checks(params)
    discovery = discovery_address(params, api.registry)
    metrics = {name: value for name, value in metrics_variables(params).items() if value}
    fork = fork_sidecar()
    logs.configure(params["log_level"], style=params["log_format"])
    warn_of_ignored(os.environ)
    ours = {f"WEFT_{name.upper()}" for name in ("service", "ready_file", "state_dir", *INSTANCE_OPTIONS)}
    is_successor = bool(os.environ.pop(SUCCESSOR_VARIABLE, ""))
    inherited = without_working_directory(child_environment(os.environ))
    if linger_s := params.get("linger"):
        inherited["WEFT_LINGER"] = f"{linger_s:f}s"
    if (catches_catalog := params.get("catch_catalog")) is not None:
        inherited["WEFT_CATCH_CATALOG"] = str(
            int(catches_catalog)
        )  # after a rollback, a flag would be refused
    environment = {
        name: value
        for name, value in child_environment(os.environ).items()
        if not name.startswith(OWN_PREFIX)
    }
    for_application = _without_secrets(environment, params["pass_token"]) if user else environment
    if params.get("pass_token") and (secret := await_secret(api)):
        for_application = for_application | dict.fromkeys(TOKEN_VARIABLES, secret)
    program = None
    variables = params.get("variables", {})
    if application:
        if variables:
            log = structlog.get_logger(__name__)
            log.info("ports assigned", variables=variables)
            for_application = {**for_application, **variables}
        program = Program(
            tuple(application), for_application, user, params["stop_signal"], params["stop_timeout"]
        )
    plan = SupervisorSettings(
        sidecar=tuple(sidecar_flags(params)),
        application=program,
        environment={name: value for name, value in inherited.items() if name not in ours} | metrics,
        drain_s=params["drain_timeout"],
        ready_file=params["ready_file"],
        state_dir=params["state_dir"],
        checks=checks,
        reread=partial(_reparse_options, api, params),
        is_successor=is_successor,
        fork=fork,
        discovery_address=discovery,
        port_spellings={int(text): f"env:{name}" for name, text in variables.items() if text.isdecimal()},
    )
    try:
        code = asyncio.run(InstanceSupervisor(Registration(api, instance), plan, holder).run())
    finally:
        if fork is not None:
            fork.kill()  # it may still wait to become the sidecar
    if code >= 0:
        return code
    # Remove the redirect now, because `exit_with_signal` kills us before the caller can, except in PID 1.
    if holder is not None and os.getpid() != 1:
        holder.remove()
    return exit_with_signal(-code)


def _reparse_options(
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
    from .application_check import Checks

    http = params.get("check_http")
    grpc = params.get("check_grpc")
    require_port(params.get("port"), http, grpc)
    path, port = ("", 0) if http is None else parse_http_target(http)
    named = params.get("named_ports", {})
    service = None if grpc is None else grpc_service(grpc)
    public = public_ports(params.get("public_port", ()), params.get("port"), named)
    return Checks(path, port, service, named.get(GRPC_PORT, 0), tuple(named.values())[1:], public)


def _without_secrets(environment: Mapping[str, str], passes_token: bool) -> dict[str, str]:
    passed = (*TOKEN_VARIABLES, *TOKEN_FILE_VARIABLES) if passes_token else ()
    return {
        name: value for name, value in environment.items() if name in passed or not _SECRET.fullmatch(name)
    }


def build_instance(api: ApiClient, service: str, params: Mapping[str, Any]) -> Instance:
    from .application_check import LOOPBACK
    from .instance import Instance, free_port, own_address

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
    from .instance import UPSTREAM_HOST, Upstream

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
    if port_variable(where, "--upstream"):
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
