"""`weft enable`: a service of this machine joins the mesh, now and at each boot."""

import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from weft.api_client.client import ApiClient, ApiError, is_local
from weft.host.own_address import address_family
from weft.kernel.errors import EnvironmentProblem, Unavailable, UsageError, WeftError

from ..client.api_options import lazy_api_options, reject_cluster_flag
from ..client.permissions import may_run
from ..options import upstream_users
from ..options.basic import GroupedCommand, parse_unit_name, require_single_word
from ..options.changes import accept_option
from ..options.checks import check_options, meta_option, ports_option, public_port_option
from ..options.discovery import discovery_address, discovery_options
from ..options.instance import build_checks, build_instance, parse_upstream
from ..options.metrics import metrics_options, metrics_variables
from ..options.redirect import validate_service_name
from ..units import application, proxies, records, service_token, systemd, versions
from ..units.settings_files import parse_env_file, with_variables
from ..units.state import state_of
from ..views.output import report, say, takes_format
from . import enable_callers, enable_maintenance, enable_ports, enable_proxy, enable_version, sidecar
from .join import require_member

if TYPE_CHECKING:
    from collections.abc import Callable

    from weft_instance.supervisor.instance import Instance, Upstream


DYNAMIC_IDS = range(61184, 65520)  # of DynamicUser=, in systemd.exec(5)
EPILOG = """
\b
orders listens on port 9001 and calls billing at 127.0.0.1:9002:
  weft enable orders --port 9001 --upstream billing=9002 --unit orders.service

\b
A deploy of its version 1.4.2:
  weft enable orders --version 1.4.2
  systemctl restart orders && weft unit await-service orders
"""


@click.command(cls=GroupedCommand, usual=("--port", "--upstream", "--unit", "--token-file"), epilog=EPILOG)
@click.argument("service", metavar="NAME")
@ports_option("The program's port. Without it, the service receives no calls.")
@click.option(
    "--upstream",
    multiple=True,
    metavar="NAME=PORT",
    help="Let the program call the service NAME at 127.0.0.1:PORT. NAME=127.0.0.2:PORT is another "
    "loopback address. NAME@PEER is a service of a peered cluster, NAME/ID one instance, and NAME:grpc its "
    "port named grpc. May be repeated.",
)
@click.option("--tag", multiple=True, help="A tag for the instance. May be repeated.")
@click.option(
    "--id", default="", metavar="ID", help="The instance's id. Later runs keep it.  [default: NAME-PORT]"
)
@click.option(
    "--unit",
    metavar="UNIT",
    help="The program's systemd service. It then starts after its sidecar, and at a boot after its "
    "upstreams. It is drained before it stops, and stops before the sidecar at a shutdown.",
)
@click.option(
    "--proxy",
    metavar="NAME",
    help="The shared proxy that runs the sidecar, or `none` for a process of its own. Later runs keep it. "
    "With no other flag than --id, it only moves an enabled instance.  [default: main]",
)
@click.option(
    "--version",
    metavar="VERSION",
    help="Only set the metadata `version` of an enabled instance, from the next start of its --unit on, or "
    "at once if it has none. Later runs keep it, whatever --meta says, until you give ''.",
)
@meta_option
@check_options
@public_port_option
@upstream_users.upstream_user_option
@discovery_options
@metrics_options
@accept_option()
@lazy_api_options
@takes_format
def command(
    service: str,
    upstream: tuple[str, ...],
    unit: str | None,
    proxy: str | None,
    version: str | None,
    accept: tuple[str, ...],
    connect: Callable[[], ApiClient],
    form: str,
    **params: Any,
) -> None:
    """Run the sidecar of the service NAME as a systemd unit. You start the program yourself.

    The command writes /etc/weft/services/NAME.env, stores the token beside it, and starts weft-service@NAME.
    Run it again with all flags to change them: only a change of the default port, --id, --http-addr,
    --upstream-user, --mesh-discovery, --discovery-addr, --metrics-path or --metrics-port restarts the
    sidecar. Your own lines in the file stay. If nothing differs, the command prints the line `unchanged`.

    A new service joins the machine's shared proxy, weft-proxy@main, unless it needs a process of its own.

    A run with new values for two of --port, --id and --unit adds a further instance of NAME. Its files and
    its unit are called NAME@ID.

    The command closes each new --port to other machines, unless --public-port names it or the registry is
    `weft dev`. It refuses if they are using that port, or if the port is open and cannot be closed. It also
    refuses tags and metadata with which no route leads to the last instance of a service that was called in
    the last ten minutes.

    --unit adds a drop-in to the program's unit. The command never starts or restarts that unit. If it has a
    User= other than root, only that user and root may connect to a new instance's upstreams.

    A service on this machine's allowlist needs no token. It gets its local secret, also in place of a token
    that it has. Any other service keeps its token unless you give one. A token that expires or can create
    tokens is never stored. In place of the latter, a service gets a new token with only its identity.
    """
    validate_service_name(service, "NAME")
    unit = None if unit is None else parse_unit_name(unit)
    upstream = tuple(
        require_single_word(text, "--upstream") for text in upstream
    )  # spaces split WEFT_UPSTREAM
    instance_id = params["id"] and require_single_word(params["id"], "--id")
    unit = application.real_name(unit) if unit else None
    siblings = records.of_service(service)
    if version is not None:
        if not siblings or not _given_flags() <= {"version", "id", "accept", "form"}:
            raise UsageError(
                "--version only changes an enabled instance, so that a repeated set-up puts no old version "
                f"back; first enable {service} without it, and then give it alone or with --id"
            )
        chosen = _choose(siblings, instance_id)
        has_changed = enable_version.set_version(chosen, version, accept)
        return _report(service, chosen.id, form, has_changed=has_changed)
    if proxy is not None:
        proxies.validate_name(proxy)
        if siblings and _given_flags() <= {"proxy", "id", "form"}:
            return _only_move(siblings, instance_id, proxy, form)
    if accept and _given_flags() <= {"accept", "id", "form"}:
        for sibling in siblings:
            if enable_ports.is_accepted_for(sibling, accept):
                return _report(
                    service, sibling.id, form, has_changed=enable_ports.close_stored(sibling, accept)
                )
    record = records.find(siblings, instance_id, params["port"] or 0, unit or "")
    model = record or next(iter(siblings), None)  # a new instance starts with a sibling's registry and token
    api = _select_registry(reject_cluster_flag(connect()), model.registry if model else "")
    discovery = discovery_address(params, api.registry)
    params["meta"] = enable_version.with_deployed(record, params["meta"])
    variables = _unit_environment(params) | {
        "WEFT_MESH_DISCOVERY": discovery and "1",
        "WEFT_DISCOVERY_ADDR": discovery,
        "WEFT_UPSTREAM": " ".join(upstream),
        "WEFT_HTTP_ADDR": api.registry,
    }
    if record:
        records.require_same_id(record, instance_id)
    earlier = records.variables(record.key) if record else {}
    variables[upstream_users.VARIABLE] = _upstream_users(
        params["upstream_user"], unit, earlier if record else None
    )
    kept_id = instance_id or earlier.get("WEFT_ID", "")
    instance = build_instance(api, service, params | {"upstream": upstream, "id": kept_id, "address": ""})
    key = record.key if record else records.new_key(siblings, service, instance.id)
    if instance_id or key != service:
        variables["WEFT_ID"] = instance.id
    for name in (part for declared in instance.upstreams for part in re.split("[@:/]", declared.service)):
        validate_service_name(name, "--upstream")
    systemd.require()
    systemd.require_runnable(systemd.SIDECAR)
    if unit:
        application.check(unit)
    others = [sibling.key for sibling in siblings if sibling.key != key]
    proxies.require_apart(proxy or proxies.NONE, others)
    _require_registry(api)
    require_member(api)
    systemd.install(systemd.SIDECAR)
    is_flag = any(map(click.get_current_context().meta.get, ("token", "token_file")))
    stored = systemd.read(systemd.sidecar_files(model.key if model else key)[1]).strip()
    if siblings and not record:
        _require_free_ports(instance.upstreams, key, "")
    choice = service_token.choose(api, service, stored, is_flag)
    as_service = api.with_token(choice.secret)
    try:
        if record and not discovery:  # under mesh discovery, the program has labels of its own
            enable_callers.check_labels(as_service, record, instance, accept)
        if not record and proxy:
            proxies.assign(key, proxy)
        elif not record:
            proxies.assign_default(key)
        has_socket = any(upstream.socket_path for upstream in instance.upstreams)
        with (
            enable_ports.closing(as_service, key, earlier | variables, accept) as has_new_ports,
            enable_proxy.alone_if(has_socket, record),
            enable_maintenance.carried_over(record, as_service, instance),
        ):
            has_changed = _apply(as_service, key, instance, variables) or has_new_ports
    except WeftError:
        service_token.discard(api, choice)
        if not record:
            proxies.assign(key, proxies.NONE)
        raise
    if choice.message:
        say(choice.message, err=True)
    _warn_of_private_sockets(instance, key)
    if record and (record.id, record.port) != (instance.id, instance.port):
        before = f"{record.id} at port {record.port}" if record.port else record.id
        say(f"warning: this replaces {before}; a second instance needs its own --id and --port", err=True)
    has_changed |= _set_application(key, unit)
    if record and proxy:
        has_changed |= enable_proxy.move(record, proxy)
    enable_proxy.explain(key)
    return _report(service, instance.id, form, has_changed=has_changed)


def _report(service: str, instance_id: str, form: str, *, has_changed: bool) -> None:
    facts = {"Service": service, "ID": instance_id}
    report(f"Enabled: {service}, as {instance_id}", has_changed=has_changed, form=form, facts=facts)


def _given_flags() -> set[str]:
    context = click.get_current_context()
    names = (str(param.name) for param in context.command.params if isinstance(param, click.Option))
    return {name for name in names if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def _choose(instances: list[records.Record], instance_id: str) -> records.Record:
    systemd.require()
    chosen = [record for record in instances if instance_id in ("", record.id)]
    if len(chosen) != 1:
        ids = ", ".join(record.id for record in instances)
        raise UsageError(f"give the --id of the instance that shall change; these are enabled: {ids}")
    return chosen[0]


def _only_move(instances: list[records.Record], instance_id: str, proxy: str, form: str) -> None:
    record = _choose(instances, instance_id)
    proxies.require_apart(proxy, [other.key for other in instances if other != record])
    _report(record.service, record.id, form, has_changed=enable_proxy.move(record, proxy))


def _upstream_users(named: tuple[str, ...], unit: str | None, before: dict[str, str] | None) -> str:
    """Returns the uids that may use the upstreams. `before` has an enabled instance's variables.

    One that admits everyone goes on doing so, unless users are `named`.
    """
    stored = before.get(upstream_users.VARIABLE, "") if before else ""
    if before is not None and not (named or stored):
        return ""
    own = application.fixed_uid(unit) if unit else None
    return " ".join(sorted({*named, str(own)} if own else {*named})) or stored


def _warn_of_private_sockets(instance: Instance, key: str) -> None:
    for path in (upstream.socket_path for upstream in instance.upstreams if upstream.socket_path):
        with suppress(OSError):
            if Path(path).stat().st_gid in DYNAMIC_IDS:
                remedy = f"set Group= to the application's in a drop-in of {systemd.sidecar_unit(key)}"
                say(f"warning: only root can use {path}; {remedy}, and restart that unit", err=True)


def _select_registry(api: ApiClient, stored: str) -> ApiClient:
    """Returns a client of the registry that the service is to use: `api`, or one for the `stored` address.

    A service that uses the local agent stays there if only the operator's environment names a remote server.
    It takes --http-addr to move it.
    """
    is_flag = click.get_current_context().get_parameter_source("connect") is ParameterSource.COMMANDLINE
    if is_flag or is_local(api.registry) or not is_local(stored):
        return api
    say(f"the service stays at {stored}; give --http-addr to move it", err=True)
    return ApiClient(stored, api.token)


def _apply(api: ApiClient, key: str, instance: Instance, variables: dict[str, str]) -> bool:
    """Writes `variables` and `api`'s token to the files of the sidecar's systemd unit, and starts the unit.

    A running sidecar is updated in place if possible, and otherwise restarted. Returns whether anything
    changed. If the start fails, rolls back and raises EnvironmentProblem.
    """
    from weft_instance.supervisor.updates import Update, UpdateOutcome, send

    outcome = None
    environment, token = systemd.sidecar_files(key)
    before = {path: systemd.read(path) for path in (environment, token) if path.exists()}
    wanted = before | {environment: with_variables(before.get(environment, ""), variables)}
    if before.get(token, "").strip() != api.token:
        wanted[token] = f"{api.token}\n"
    if state_of(systemd.sidecar_unit(key)).is_running:
        old = parse_env_file(before.get(environment, ""))
        _require_service_write(api, instance.service)
        _require_free_ports(instance.upstreams, key, old.get("WEFT_UPSTREAM", ""))
        # A variable that the file never had may come from a drop-in, and stays.
        ours = {name: value for name, value in variables.items() if value or name in old}
        outcome = send(systemd.SIDECAR_STATE / key, Update(ours, api.token))
        if outcome is UpdateOutcome.NEEDS_RESTART or (outcome is None and wanted != before):
            _validate_env_file(environment, wanted[environment])
            why = "this change requires a restart" if outcome else "it runs an older version"
            say(f"restarting the sidecar of {key}, because {why}", err=True)
    restart = outcome is UpdateOutcome.NEEDS_RESTART if outcome else wanted != before
    try:
        has_started = _start(key, wanted, restart=restart)
        return has_started or wanted != before or outcome is UpdateOutcome.APPLIED
    except EnvironmentProblem as error:
        raise EnvironmentProblem(f"{error}; {_roll_back(key, before)}") from None


def _set_application(key: str, unit: str | None) -> bool:
    """Ties the application's systemd `unit` to the service's sidecar, or removes that tie if it is None.

    Returns whether anything changed.
    """
    from weft_instance.runner.steps import Step
    from weft_instance.supervisor.updates import Request, ask

    if unit:
        if warning := application.warning(unit):
            say(f"warning: {warning}", err=True)
        return application.attach(key, unit)
    if has_changed := application.detach(key):
        ask(systemd.SIDECAR_STATE / key, Request(Step.ADMIT))  # nothing else would end a drain now
    return has_changed


def _require_registry(api: ApiClient) -> None:
    """Fails if no registry responds and none starts at boot, because the unit would wait for ever."""
    if any(state_of(f"weft-{role}.service").is_enabled for role in ("agent", "server")):
        return
    try:
        api.call("GET", "/v1/status/leader")
    except ApiError:
        return
    except Unavailable:
        raise EnvironmentProblem(
            f"no agent answers at {api.registry}: first run `weft join SERVER --token-file FILE`"
        ) from None


def _require_service_write(api: ApiClient, service: str) -> None:
    """Raises EnvironmentProblem unless the token may register `service`. Passes if the registry is
    unreachable. A bad token then fails later, in the systemd unit."""
    try:
        is_allowed = may_run(api, service)
    except WeftError:
        return
    if is_allowed is False:
        raise EnvironmentProblem(
            f"the token may not register {service}: it needs service:write; nothing has changed"
        )


def _validate_env_file(path: Path, text: str) -> None:
    """Raises EnvironmentProblem if one of the operator's lines would keep the sidecar from starting again."""
    context = click.Context(sidecar.command)
    variables = parse_env_file(text)
    for option in sidecar.command.params:
        if value := variables.get(name := f"WEFT_{str(option.name).upper()}"):
            try:
                values = option.type.split_envvar_value(value) if option.multiple else value
                option.process_value(context, values)
            except click.UsageError as error:
                raise EnvironmentProblem(
                    f"{path}: {name}: {error.message.rstrip('.')}; nothing has changed"
                ) from None


def _require_free_ports(upstreams: tuple[Upstream, ...], key: str, old: str) -> None:
    """Raises EnvironmentProblem if an upstream port is taken. Skips ports that the running sidecar holds."""
    from weft_instance.redirect.machine import listener_uid

    held = set()
    for text in old.split():
        with suppress(click.UsageError):  # the operator may have edited the file
            held.add(parse_upstream(text).address)
    for host, port in {
        (upstream.host, upstream.port)
        for upstream in upstreams
        if upstream.port and upstream.address not in held
    }:
        try:
            socket.create_server((host, port), family=address_family(host)).close()
        except OSError:
            # The file may be behind the sidecar, as after an interrupted command.
            if (
                (uid := listener_uid(port))
                and uid == enable_proxy.sidecar_user(key)
                and port not in _ports_of_others(key)
            ):
                continue
            raise EnvironmentProblem(
                f"port {port} is in use: choose another upstream port; nothing has changed"
            ) from None


def _ports_of_others(key: str) -> set[int]:
    texts = (
        records.variables(other.key).get("WEFT_UPSTREAM", "")
        for other in records.enabled()
        if other.key != key
    )
    return {int(port) for port in re.findall(r"[=:]([0-9]{1,5})(?!\S)", " ".join(texts))}


def _start(key: str, files: dict[Path, str], *, restart: bool) -> bool:
    for path, text in files.items():
        systemd.write(path, text, 0o600 if path.suffix == ".token" else 0o644)
    return systemd.start(systemd.sidecar_unit(key), restart=restart)


def _roll_back(key: str, before: dict[Path, str]) -> str:
    """Restores the service's earlier settings, or disables it if it had none. Returns a message for the user.
    With the bad settings, systemd would restart the unit for ever."""
    if not before:
        systemd.stop(systemd.sidecar_unit(key))
        systemd.remove(*systemd.sidecar_files(key))
        return f"{key} is not enabled"
    try:
        _start(key, before, restart=True)
    except EnvironmentProblem:
        return f"{key} is down, because it does not start with its earlier settings either"
    return f"{key} keeps its earlier settings and token"


def _unit_environment(params: dict[str, Any]) -> dict[str, str]:
    """Turns the options into the unit's environment variables. Raises UsageError for an unusable value."""
    build_checks(params)
    meta = versions.meta_variable(params["meta"])
    if not meta.isprintable():
        raise click.BadParameter("must not contain line breaks or control characters", param_hint="--meta")
    grpc = params["check_grpc"]
    named = " ".join(f"{name}={number}" for name, number in params["named_ports"].items())
    return {
        "WEFT_PORT": named or str(params["port"] or ""),
        "WEFT_PUBLIC_PORT": " ".join(port.strip() for port in params["public_port"]),
        "WEFT_TAG": " ".join(require_single_word(tag, "--tag") for tag in params["tag"]),
        versions.VARIABLE: meta,
        "WEFT_CHECK_HTTP": params["check_http"] or "",
        "WEFT_CHECK_GRPC": "" if grpc is None else require_single_word(grpc, "--check-grpc") or "*",
        **metrics_variables(params),
    }
