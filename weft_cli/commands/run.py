"""`weft run`: registers an application and runs it with its sidecar."""

import math
import os
import pwd
import signal
import sys
from functools import partial
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from weft.api_client import local_secret
from weft.telemetry import journal

from ..client.api_options import api_options
from ..options.basic import GroupedCommand, parse_timeout
from ..options.instance import instance_options
from ..options.metrics import metrics_options
from ..options.redirect import fail_open_option
from ..options.sidecar import sidecar_options

if TYPE_CHECKING:
    from weft.api_client.client import ApiClient

EPILOG = """
\b
Two services on this machine:
  weft dev &
  weft run --service billing --port 9002 -- python billing.py &
  weft run --service orders --port 9001 --upstream billing=9102 -- python orders.py

orders calls billing at 127.0.0.1:9102. Each option is also read from the environment: WEFT_SERVICE,
WEFT_UPSTREAM, and so on.

\b
Any number of instances, on free ports that the application finds in PORT and BILLING_ADDR:
  weft run --service orders --port env:PORT --upstream billing=env:BILLING_ADDR -- python orders.py
"""


def _parse_signal(_context: click.Context, _option: click.Parameter, text: str) -> int:
    name = text.strip().upper().removeprefix("SIG")
    try:
        return signal.Signals(int(name)) if name.isdecimal() else signal.Signals[f"SIG{name}"]
    except KeyError, ValueError:
        raise click.BadParameter(f"{text[:80]!r} is not a valid signal, such as INT or QUIT") from None


def _parse_limit(context: click.Context, option: click.Parameter, text: str | None) -> float:
    if text is None:
        return math.inf
    timeout_s = parse_timeout(context, option, text)
    if not 0 < timeout_s < math.inf:
        raise click.BadParameter("must be more than 0")
    return timeout_s


@click.command(
    cls=GroupedCommand,
    epilog=EPILOG,
    context_settings={"auto_envvar_prefix": "WEFT", "allow_interspersed_args": False},
)
@partial(instance_options, takes_variables=True)
@metrics_options
@click.option(
    "--stop-signal",
    default="TERM",
    show_default=True,
    callback=_parse_signal,
    metavar="SIGNAL",
    help="The signal that asks the application to stop, such as INT for PostgreSQL or QUIT for nginx.",
)
@click.option(
    "--stop-timeout",
    default="10s",
    show_default=True,
    callback=_parse_limit,
    metavar="DURATION",
    help="How long the application may take to stop before it is killed.",
)
@click.option(
    "--registry-timeout",
    callback=_parse_limit,
    metavar="DURATION",
    help="Exit with 1, and do not start the application, if the instance has not joined the mesh after this "
    "time.  [default: no limit]",
)
@click.option(
    "--user",
    metavar="USER",
    help="Run the application as this user, without the variables that hold or name secrets of Weft or "
    "Consul. Only that user and root may then connect to its upstreams. Needs root.",
)
@click.option(
    "--pass-token",
    is_flag=True,
    help="Let the application of --user inherit WEFT_HTTP_TOKEN, CONSUL_HTTP_TOKEN and their _FILE forms. "
    "Without a token, set the first two to the service's local secret, for any application.",
)
@click.option(
    "--redirect",
    is_flag=True,
    help="Send the connections of --user to mesh names through the sidecar. Needs nft and CAP_NET_ADMIN.",
)
@fail_open_option
@sidecar_options
@api_options
@click.argument("application", nargs=-1, required=True, metavar="-- COMMAND...", type=click.UNPROCESSED)
def command(api: ApiClient, service: str | None, application: tuple[str, ...], **params: Any) -> int:
    """Run an application with its sidecar, as an instance of a service.

    The command registers the instance with the local registry, or with the one at --http-addr. It then starts
    the sidecar, waits for the upstreams, and starts the application. The instance receives calls while the
    application listens and passes its checks.

    As root, the command first closes each --port to other machines. Where it cannot, the start fails if the
    application listens beyond loopback. Neither applies to a --public-port, or with `weft dev`.

    Root needs no token for a service on this machine's allowlist, nor does a user of
    `weft machine token --user`.

    On SIGTERM or Ctrl-C, the command drains the instance, stops the application and deregisters the instance.
    If the application exits, the command stops the sidecar and exits with the application's exit code.
    Other signals, such as SIGHUP and SIGUSR1, go to the application. So does standard input.

    Without --port, the default of --log-level is warning, unless standard error is a terminal or the journal.
    """
    from ..options.picked_ports import assign_ports
    from .run_launch import launch

    if not service:
        raise click.UsageError("missing option --service NAME")
    api = local_secret.for_entry(api, service)
    assigned = assign_ports(service, params, os.environ)
    params = assigned.params | {"variables": assigned.variables, "is_quiet": _is_quiet(params)}
    if params["is_quiet"]:
        params["log_level"] = "warning"
    if params["fail_open"] and not params["redirect"]:
        raise click.UsageError("--fail-open requires --redirect")
    user = _resolve_user(params["user"])
    if params["redirect"] and user is None:
        raise click.UsageError("--redirect needs --user: the rules match all processes of one user")
    own_uid = user.pw_uid if user else os.geteuid()
    if params["upstream_user"] or (user and own_uid):  # root's program may well change its user
        params["upstream_user"] += (str(own_uid),)
    return launch(api, service, application, params, user)


def _is_quiet(params: dict[str, Any]) -> bool:
    """Whether a job's output is captured, as by cron, which mails each line that it prints."""
    is_given = click.get_current_context().get_parameter_source("log_level") is not ParameterSource.DEFAULT
    return not (params["port"] or is_given or os.isatty(2) or journal.is_journal(sys.stderr))


def _resolve_user(name: str | None) -> pwd.struct_passwd | None:
    if not name:
        return None
    from weft_instance.redirect.machine import lookup_user

    user = lookup_user(name)
    if os.geteuid() not in (0, user.pw_uid):
        raise click.UsageError("only root may set another --user; start a container with --user root")
    return user
