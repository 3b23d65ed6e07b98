"""`weft enable`: a service of this machine joins the mesh, now and at each boot."""

import contextlib
import re
import shlex
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.kernel.errors import EnvironmentProblem, Unavailable

from ..client.api import ApiError, may_take_address
from ..options.basic import one_word
from ..options.checks import check_options, meta_option, ports_option
from ..options.redirect import service_name
from ..supervisor.options import checks_of, instance_of
from ..units import systemd
from ..units.state import state_of
from ..views.output import say

if TYPE_CHECKING:
    from collections.abc import Callable

    from ..client.api import ApiClient


EPILOG = """
\b
orders listens on port 9001 and calls billing at 127.0.0.1:9002:
  weft enable orders --port 9001 --upstream billing=9002 --token-file orders.token
"""


@click.command(epilog=EPILOG)
@click.argument("service", metavar="NAME")
@ports_option("The program's port. Without it, the service receives no calls.")
@click.option(
    "--upstream",
    multiple=True,
    metavar="NAME=PORT",
    help="Let the program call the service NAME at 127.0.0.1:PORT. NAME@PEER is a service of a peered "
    "cluster, and NAME:grpc its port named grpc. May be repeated.",
)
@click.option("--tag", multiple=True, help="A tag for the instance. May be repeated.")
@meta_option
@check_options
@may_take_address
def command(
    service: str, upstream: tuple[str, ...], connect: "Callable[[], ApiClient]", **params: Any
) -> None:
    """Run the sidecar of the service NAME as a systemd unit. You start the program yourself.

    The command writes /etc/weft/services/NAME.env, stores the token beside it, and starts weft-service@NAME.
    Without a token, a service keeps the one that it has. See also `weft sidecar --service`.
    """
    from weft.kernel.text import token_text

    service_name(service, "NAME")
    upstream = tuple(one_word(it, "--upstream") for it in upstream)  # WEFT_UPSTREAM is space-separated
    api = connect()
    variables = _variables(params) | {"WEFT_UPSTREAM": " ".join(upstream), "WEFT_HTTP_ADDR": api.registry}
    instance = instance_of(api, service, params | {"upstream": upstream, "id": "", "address": ""})
    for name in (part for it in instance.upstreams for part in re.split("[@:]", it.service)):
        service_name(name, "--upstream")
    systemd.require()
    systemd.require_runnable(systemd.SIDECAR)
    _require_registry(api)
    systemd.install(systemd.SIDECAR)
    environment, token = systemd.sidecar_files(service)
    before = {path: path.read_text() for path in (environment, token) if path.exists()}
    secret = token_text(api.token, "token") or before.get(token, "").strip() or "anonymous"
    # Validate the token and ports before restarting a running sidecar: a failed restart drops calls.
    if state_of(systemd.sidecar_unit(service)).is_running:
        _require_rights(api.as_token(secret), service)
        _require_ports([it.port for it in instance.upstreams], before.get(environment, ""))
    try:
        _start(service, {environment: systemd.environment_file(variables), token: f"{secret}\n"})
    except EnvironmentProblem as error:
        raise EnvironmentProblem(f"{error}; {_undo(service, before)}") from None
    say(f"Enabled: {service}, as {instance.id}")


def _require_registry(api: "ApiClient") -> None:
    """Fails if no registry responds and none starts at boot, because the unit would wait for ever."""
    if any(state_of(f"weft-{it}.service").is_enabled for it in ("agent", "server")):
        return
    try:
        api.call("GET", "/v1/status/leader")
    except ApiError:
        return
    except Unavailable:
        raise EnvironmentProblem(
            f"no agent answers at {api.registry}: first run `weft join SERVER --token-file agents.join`"
        ) from None


def _require_rights(api: "ApiClient", service: str) -> None:
    """Raises EnvironmentProblem unless the token may register `service`. Passes if the registry is
    unreachable. A bad token then fails later, in the systemd unit."""
    question = {"Resource": "service", "Segment": service, "Access": "write"}
    try:
        is_allowed = api.call("POST", "/v1/internal/acl/authorize", None, [question])[0]["Allow"]
    except ApiError as error:
        is_allowed = error.status != 403
    except Unavailable:
        return
    if not is_allowed:
        raise EnvironmentProblem(
            f"the token may not register {service}: give one with service:write; nothing has changed"
        )


def _require_ports(ports: list[int], earlier_settings: str) -> None:
    """Raises EnvironmentProblem if an upstream port is taken. Skips ports that the running sidecar holds."""
    upstreams = "".join(re.findall(r"^WEFT_UPSTREAM=.*", earlier_settings, re.MULTILINE))
    for port in set(ports) - {0, *map(int, re.findall(r"[=:](\d+)", upstreams))}:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            raise EnvironmentProblem(
                f"port {port} is in use: give the upstream another; nothing has changed"
            ) from None


def _start(service: str, files: dict[Path, str]) -> None:
    for path, text in files.items():
        systemd.write(path, text, 0o600 if path.suffix == ".token" else 0o644)
    systemd.start(systemd.sidecar_unit(service))


def _undo(service: str, before: dict[Path, str]) -> str:
    """Restores the service's earlier settings, or disables it if it had none. Returns a message for the user.
    With the bad settings, systemd would restart the unit for ever."""
    if not before:
        systemd.stop(systemd.sidecar_unit(service))
        systemd.remove(*systemd.sidecar_files(service))
        return f"{service} is not enabled"
    with contextlib.suppress(EnvironmentProblem):
        _start(service, before)
    return f"{service} keeps its earlier settings and token"


def _variables(params: dict[str, Any]) -> dict[str, str]:
    """Turns the options into the unit's environment variables. Raises UsageError for an unusable value."""
    checks_of(params)
    meta = shlex.join(f"{key}={value}" for key, value in params["meta"].items())
    if not meta.isprintable():
        raise click.BadParameter("write it without line breaks and control characters", param_hint="--meta")
    grpc = params["check_grpc"]
    named = " ".join(f"{name}={number}" for name, number in params["named_ports"].items())
    return {
        "WEFT_PORT": named or str(params["port"] or ""),
        "WEFT_TAG": " ".join(one_word(it, "--tag") for it in params["tag"]),
        "WEFT_META": meta,
        "WEFT_CHECK_HTTP": params["check_http"] or "",
        "WEFT_CHECK_GRPC": "" if grpc is None else one_word(grpc, "--check-grpc") or "*",
    }
