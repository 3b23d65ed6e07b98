"""`weft join`: makes this machine a node of a cluster."""

import contextlib
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from weft.api_client.client import ApiClient
from weft.kernel.errors import ConfigError, EnvironmentProblem, Unavailable, WeftError
from weft.protocol.node_names import to_node_name

from ..options.aliases import flag_alias
from ..options.basic import require_single_word, validate_name
from ..options.servers import parse_server_address
from ..units import systemd
from ..units.settings_files import with_keys
from ..units.state import state_of
from ..views.output import report, say, takes_format
from ..views.progress import working
from . import join_server

EPILOG = """
\b
The first server, another server, and a machine with services:
  weft join --init 10.0.0.1 --datacenter east
  weft join --as-server 10.0.0.1 --token-file server.token
  weft join 10.0.0.1 --token-file vm1.join

\b
An operator makes those files with:
  weft join-token create --server
  weft join-token create --node vm1 --service orders

\b
After a restore at new addresses:
  weft join 10.0.1.1
"""
AGENT = "weft-agent.service"
TOKEN_FILE = systemd.SETTINGS / "join-token"
SETTINGS_FILE = systemd.SETTINGS / "agent.toml"
# How long to wait for the agent to join. The servers take about 8 s to accept a node's new address.
ALIVE_S = 30.0
POLL_S = 0.25
HTTP_PORT = 8500
# States from `GET /v1/agent/membership` that waiting will not fix.
_NEEDS_OPERATOR = ("expired", "removed", "clone")


@flag_alias("--join-token-file", of="--token-file")  # as `weft agent` spells it
@click.command(epilog=EPILOG)
@click.argument("servers", nargs=-1, required=True, metavar="SERVER...")
@click.option(
    "--token-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="The output of `weft join-token create` (mode 0600).  [default: the token of the last `weft join`]",
)
@click.option(
    "--node-name",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="This machine's name in the cluster.  [default: the previous name, or the host name]",
)
@click.option(
    "--datacenter",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="The cluster's name, which --init fixes for good.  [default: that of SERVER; with --init, dc1]",
)
@click.option(
    "--ephemeral/--no-ephemeral",
    default=None,
    help="For a machine that comes and goes. Its node leaves at a shutdown, and is removed minutes after "
    "it died. A reusable join token may then admit its name again.  [default: as in the last `weft join`]",
)
@click.option("--as-server", is_flag=True, help="Run another server here instead of an agent.")
@click.option(
    "--init", is_flag=True, help="Run a new cluster's first server here. SERVER is this machine's address."
)
@takes_format
def command(
    servers: tuple[str, ...],
    token_file: Path | None,
    as_server: bool,
    init: bool,
    ephemeral: bool | None,
    form: str,
    **named: str,
) -> None:
    """Join this machine to the cluster of SERVER, with the agent as a systemd unit.

    One server is enough, because the agent learns the others from it. The command writes /etc/weft/agent.toml
    and /etc/weft/join-token, and installs weft-agent.service. It returns once the servers list the node as
    alive. Run it again to give the agent other servers or another token.

    With --init or --as-server, the command writes /etc/weft/server.toml and starts weft-server.service.

    If nothing differs, the command restarts nothing, and prints the line `unchanged`.
    """
    servers = tuple(require_single_word(server, "SERVER") for server in servers)
    named = {key: value for key, value in named.items() if value}
    if init and (token_file or len(servers) > 1):
        raise click.UsageError("--init takes this machine's address, and no other server or token.")
    if ephemeral and (init or as_server):
        raise click.UsageError("--ephemeral is for agents; a server cannot be ephemeral.")
    if "node_name" in named and (init or as_server):  # an agent converts its name itself
        named["node_name"] = to_node_name(named["node_name"])
    if init:
        join_server.init_cluster(servers[0], named, form)
    elif not as_server:
        _join_as_agent(servers, token_file, named, ephemeral, form)
    elif token_file or join_server.SETTINGS_FILE.exists():
        join_server.join_cluster(servers[0], token_file, named, form)
    else:
        raise click.UsageError("Missing option '--token-file'.")


def _join_as_agent(
    servers: tuple[str, ...],
    token_file: Path | None,
    named: dict[str, str],
    ephemeral: bool | None,
    form: str,
) -> None:
    from registry.identity.join_text import SERVER_PREFIX, JoinText
    from weft.kernel.files import read_secret
    from weft.kernel.text import parse_token_text

    if token_file is None and not TOKEN_FILE.exists():
        raise click.UsageError("Missing option '--token-file'.")
    token_file = token_file or TOKEN_FILE
    text = read_secret(token_file, "token", may_be_pipe=True)
    if text.lstrip().startswith(("{", SERVER_PREFIX)):
        raise ConfigError(
            f"token file {token_file}: is for a server; add --as-server, or create an agent's: "
            "weft join-token create --node NODE --service NAME"
        )
    text = parse_token_text(text, f"token file {token_file}")
    pins = JoinText.parse(text).pins
    systemd.require()
    systemd.require_runnable()
    agent = local_agent()
    if join_server.has_server() and local_agent(join_server.SETTINGS_FILE).registry == agent.registry:
        raise ConfigError("this machine's server is also its agent; add a service with: weft enable NAME")
    before = {path: systemd.read(path) for path in (TOKEN_FILE, SETTINGS_FILE) if path.exists()}
    membership = _fetch_membership(agent) if state_of(AGENT).is_running else {"State": ""}
    is_member = membership["State"] not in ("", *_NEEDS_OPERATOR)
    is_joined = membership["State"] == "joined"
    if (
        is_joined
        and "node_name" in named
        and to_node_name(named["node_name"]) != to_node_name(membership["Node"])
    ):
        raise ConfigError(
            f"--node-name {named['node_name']}: this machine has joined as {membership['Node']}; to rename "
            f"it, first run: weft leave"
        )
    if is_joined and named.get("datacenter") not in (None, membership.get("Datacenter")):
        raise EnvironmentProblem(
            f"this machine has joined {membership['Datacenter']}; to move it, first run: weft leave"
        )
    # An agent that fails may have a wrong name in its file. It remembers the right one by itself.
    dropped = ("servers",) if is_member else ("servers", "node_name", "datacenter")
    settings: dict[str, object] = {"server": list(servers), **dict.fromkeys(dropped), **named}
    if ephemeral is not None:
        settings["ephemeral"] = ephemeral or None  # None removes the key
    old_text = before.get(SETTINGS_FILE, "").removeprefix("\ufeff")
    wanted = before | {SETTINGS_FILE: with_keys(old_text, settings)}
    if before.get(TOKEN_FILE, "").strip() != text:
        wanted[TOKEN_FILE] = f"{text}\n"
    _write_files(wanted)
    systemd.install_node(AGENT)
    restart = wanted != before or not is_member
    if restart or membership["State"] != "joined":
        addresses = ", ".join(servers)
        say(f"waiting for {addresses}; after Ctrl-C the agent keeps trying, until `weft leave`", err=True)
    try:
        has_changed = systemd.start(AGENT, restart=restart)
    except EnvironmentProblem as error:
        if SETTINGS_FILE not in before:
            raise
        _write_files(before)  # roll back, or systemd would restart the failing unit for ever
        with contextlib.suppress(EnvironmentProblem):
            systemd.start(AGENT, restart=True)
        raise EnvironmentProblem(f"{error}; the agent keeps its earlier settings and token") from None
    await_joined(agent)
    if before or len(servers) > 1:  # a first join proves its only address
        _warn_of_wrong_servers(servers, pins)
    report(
        "This machine has joined. Add a service with: weft enable NAME --port PORT",
        has_changed=has_changed,
        form=form,
        facts={"Role": "agent"},
    )


def _warn_of_wrong_servers(servers: Sequence[str], pins: Sequence[bytes]) -> None:
    """Warns of each address in `servers` that does not respond as a server of the pinned cluster.

    An agent also uses the servers that it remembers, so a successful join does not prove these addresses.
    """
    import asyncio

    from registry.agent.join.joining import check_servers

    reasons = asyncio.run(check_servers([parse_server_address(server) for server in servers], pins))
    for reason in reasons:
        say(f"warning: {reason}", err=True)
    if reasons:
        say("To correct an address or the token, run `weft join` again.", err=True)


def _write_files(files: dict[Path, str]) -> None:
    for path, text in files.items():
        systemd.write(path, text, 0o600 if path == TOKEN_FILE else 0o644)


def local_agent(settings_file: Path | None = None) -> ApiClient:
    port = join_server.read_settings(settings_file or SETTINGS_FILE).get("http_port", HTTP_PORT)
    return ApiClient(f"http://127.0.0.1:{port}")


def _fetch_membership(agent: ApiClient) -> Any:
    try:
        return agent.get("/v1/agent/membership")
    except WeftError as error:
        return {"State": "", "Reason": str(error), "Remedy": "see `systemctl status weft-agent`"}


def require_member(agent: ApiClient) -> None:
    """Raises EnvironmentProblem if this machine's agent is outside the cluster and cannot rejoin alone."""
    if state_of(AGENT).is_running and (row := _fetch_membership(agent))["State"] in _NEEDS_OPERATOR:
        raise EnvironmentProblem(f"this machine is not in the cluster: {row['Reason']}; {row['Remedy']}")


@working("Waiting for the agent to join")
def await_joined(agent: ApiClient) -> None:
    """Waits until the agent has joined. Raises Unavailable with the reason that the agent reports."""
    ends = time.monotonic() + ALIVE_S
    while True:
        row = _fetch_membership(agent)
        if row["State"] == "joined":
            return
        if row["State"] in _NEEDS_OPERATOR or time.monotonic() >= ends:
            why = "; ".join(filter(None, (row["Reason"], row["Remedy"])))
            raise Unavailable(f"this machine has not joined: {why}")
        time.sleep(POLL_S)
