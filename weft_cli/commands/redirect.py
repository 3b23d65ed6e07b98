"""`weft redirect`: sends an application's connections to mesh names through its sidecar."""

import asyncio
import contextlib
import re
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import click

from weft.host import linux, systemd
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.transparent import LISTENER_PORT
from weft.telemetry import logs
from weft_instance.redirect import controller, machine, nft, rules

from ..options.basic import parse_unit_name
from ..options.redirect import (
    build_redirect,
    dry_run_option,
    fail_open_option,
    listener_options,
    parse_catch_addresses,
    validate_service_name,
)
from ..units import redirects
from ..units import systemd as systemd_units
from ..units.redirects import name_problems, redirect_states
from ..views.output import report, say, show, takes_format
from . import redirect_names

EPILOG = """
\b
The unit web.service calls http://orders.virtual.consul/:
  weft enable web --port 8080
  weft redirect names --dns-token-file dns.token
  weft redirect on web
  systemctl restart web
"""
# How long `hold` waits for the sidecar at boot. After that, the application starts without it.
SIDECAR_WAIT_S = 30


def _parse_service_name(context: click.Context, parameter: click.Parameter, text: str) -> str:
    return validate_service_name(text, parameter.get_error_hint(context))


def _last_user(_context: click.Context, _option: click.Parameter, users: tuple[str, ...]) -> str | None:
    if len(set(users)) > 1:
        say(f"warning: a redirect has one --user, so only {users[-1]} is redirected", err=True)
    return users[-1] if users else None


_user = click.option(
    "--user", multiple=True, callback=_last_user, metavar="USER", help="Redirect the processes of this user."
)


@click.group(epilog=EPILOG)
def command() -> None:
    """Send an application's connections to mesh names through its sidecar.

    The rules match only that application's outbound TCP: to virtual addresses, to those at which the catalog
    lists the instances that it may call, and to those that you add.
    """


command.add_command(redirect_names.command)


@command.command()
@click.argument("service", callback=_parse_service_name)
@click.option(
    "--unit",
    multiple=True,
    metavar="UNIT",
    help="Redirect this systemd service from its next start. May be repeated.  [default: SERVICE.service]",
)
@_user
@listener_options
@fail_open_option
@dry_run_option
def on(service: str, unit: tuple[str, ...], dry_run: bool, **params: Any) -> None:
    """Redirect an enabled service, now and at each boot.

    The command restarts the sidecar in transparent mode, so its upstream ports refuse calls for a moment.
    It then starts weft-redirect@SERVICE.
    """
    if unit and params["user"]:
        raise click.UsageError("specify either --unit or --user")
    units = [] if params["user"] else [parse_unit_name(name) for name in unit or (service,)]
    params["catch_catalog"] = params["catch_catalog"] is not False
    ports = redirects.configured_ports()
    port = params["redirect_port"] or ports.get(service) or machine.free_port(ports.values())
    redirect = build_redirect(service, port, params, redirects.slice_of(service) if units else "")
    catch = [f"{address}={name}" for address, name in parse_catch_addresses(params["catch"]).items()]
    files = redirects.render_files(redirect, catch, units)
    if dry_run:
        for path, text in files.items():
            say(f"# {path}", *(f"#   {line}" for line in text.splitlines()))
        say(*rules.all_rules(redirect))
        return
    systemd_units.require()
    if not systemd_units.sidecar_files(service)[0].exists():
        raise EnvironmentProblem(f"{service} has no local sidecar unit; first run: weft enable {service}")
    if port != ports.get(service) and machine.listener_uid(port) is not None:
        raise EnvironmentProblem(f"port {port} is taken; use another --redirect-port")
    for unit_name in units:
        redirects.check_application(unit_name, service)
    controller.check_conflicts(redirect)
    has_changed = redirects.turn_on(service, files)
    if not any(loaded.service == service and loaded.is_catching for loaded in nft.list_loaded()):
        raise EnvironmentProblem(
            f"no sidecar listens on port {port} yet; see: journalctl -u weft-service@{service}"
        )
    report(f"Redirected: {service}, for {', '.join(units) or redirect.caught}", has_changed=has_changed)
    if late := redirects.units_to_restart(service):
        say(f"The application is redirected from its next start: systemctl restart {' '.join(late)}")
    for problem in name_problems(service):
        say(problem, err=True)


@command.command()
@click.argument("service", callback=_parse_service_name)
def off(service: str) -> None:
    """Remove a service's redirect, or what is left of it."""
    loaded = next((candidate for candidate in nft.list_loaded() if candidate.service == service), None)
    if is_configured := service in redirects.configured_ports():
        systemd_units.require()
        redirects.turn_off(service)
    elif loaded and loaded.is_held:
        raise EnvironmentProblem(f"`weft run` or `weft redirect hold` redirects {service}; stop it first")
    else:
        nft.remove_guard(service)
    report(f"{service} is no longer redirected.", has_changed=is_configured or bool(loaded))


@command.command("list")
@takes_format
def list_all(form: str) -> None:
    """List the redirects of this machine."""
    columns = ("Service", "State", "Caught", "Port", "Connections")
    rows = [
        (loaded.service, state, loaded.caught, loaded.port, loaded.connections)
        for loaded, state in redirect_states()
    ]
    show(form, [dict(zip(columns, row, strict=True)) for row in rows], columns, rows, "no redirects")


@command.command(context_settings={"auto_envvar_prefix": "WEFT"})
@click.option(
    "--service",
    required=True,
    metavar="NAME",
    callback=_parse_service_name,
    help="The service whose sidecar takes the connections.",
)
@_user
@click.option(
    "--slice", default="", metavar="NAME.slice", help="Redirect the processes of this top-level slice."
)
@click.option(
    "--sidecar-user",
    required=True,
    metavar="USER|/PATH",
    help="Redirect only to a listener of this user, or of the owner of this file.",
)
@listener_options
@fail_open_option
@dry_run_option
def hold(service: str, sidecar_user: str, dry_run: bool, **params: Any) -> None:
    """Keep the redirect rules loaded while this command runs, for a sidecar that you run yourself.

    The sidecar's registration needs Proxy.Mode "transparent". The guard rules, which refuse the application's
    mesh connections while the sidecar is down, stay until `weft redirect off`.
    """
    if bool(params["user"]) == bool(params["slice"]):
        raise click.UsageError("specify either --slice or --user")
    if params["slice"] and not re.fullmatch(r"[\w.:]+\.slice", params["slice"], re.ASCII):
        raise click.BadParameter("must be a name without dashes, like shop.slice", param_hint="--slice")
    redirect = build_redirect(service, params["redirect_port"] or LISTENER_PORT, params, params["slice"])
    if dry_run:
        say(*rules.all_rules(redirect))
        return
    linux.check_system()
    logs.configure("info")
    rule_holder = controller.RedirectController(redirect, _uid_lookup(sidecar_user))
    with contextlib.closing(rule_holder):
        asyncio.run(_hold_rules(rule_holder))


async def _hold_rules(rule_holder: controller.RedirectController) -> None:
    tasks = Tasks()
    loop = asyncio.get_running_loop()
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stopped.set)
    tasks.spawn_loop(systemd.feed_watchdog, "watchdog")
    is_ready = False
    ready_by = loop.time() + SIDECAR_WAIT_S
    try:
        while not stopped.is_set():
            if (rule_holder.update() or loop.time() > ready_by) and not is_ready:
                systemd.notify("READY=1")
                is_ready = True
            await rule_holder.pause()
    finally:
        await tasks.close()


def _uid_lookup(user_or_path: str) -> Callable[[], int | None]:
    # Look up the file's owner each time, because a systemd dynamic user may get a new uid at each start.
    if user_or_path.startswith("/"):
        return partial(machine.owner_of, Path(user_or_path))
    uid = machine.lookup_user(user_or_path).pw_uid
    return lambda: uid
