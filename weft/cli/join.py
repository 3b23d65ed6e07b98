"""`weft join`: makes this machine a node of a cluster."""

from pathlib import Path

import click

from . import systemd_units
from .name_options import datacenter_name
from .options import one_word
from .output import say

EPILOG = """
\b
Copy the join token from the server that was started with --init:
  scp s1:/var/lib/weft/keys/agents.join .
  weft join 10.0.0.1 --token-file agents.join
  weft enable orders --port 9001
"""
AGENT = "weft-agent.service"
TOKEN_FILE, SETTINGS_FILE = systemd_units.SETTINGS / "join-token", systemd_units.SETTINGS / "agent.toml"


@click.command(epilog=EPILOG)
@click.argument("servers", nargs=-1, required=True, metavar="SERVER...")
@click.option(
    "--token-file",
    type=click.Path(path_type=Path),
    required=True,
    metavar="FILE",
    help="The first server's `agents.join`, or the output of `weft join-token create` (mode 0600).",
)
@click.option(
    "--node-name", default="", callback=datacenter_name, metavar="NAME", help="[default: the host name]"
)
@click.option(
    "--datacenter",
    default="",
    callback=datacenter_name,
    metavar="NAME",
    help="The servers' datacenter.  [default: dc1]",
)
def command(servers: tuple[str, ...], token_file: Path, node_name: str, datacenter: str) -> None:
    """Join this machine to the cluster of SERVER, with the agent as a systemd unit.

    One server is enough, because the agent learns the others from it. The command writes /etc/weft/agent.toml
    and /etc/weft/join-token, and installs weft-agent.service. It returns once the agent has joined.
    """
    from registry.identity.join_text import JoinText

    from ..kernel.files import read_token

    servers = tuple(one_word(it, "SERVER") for it in servers)
    text = read_token(token_file)
    JoinText.parse(text)
    systemd_units.require()
    named = {"node_name": node_name, "datacenter": datacenter}
    lines = [f"server = {_listed(servers)}", *(f"{key} = {_quoted(it)}" for key, it in named.items() if it)]
    systemd_units.write(TOKEN_FILE, f"{text}\n")
    systemd_units.write(SETTINGS_FILE, "\n".join(lines) + "\n", 0o644)
    systemd_units.install(AGENT)
    say(f"waiting for {', '.join(servers)}; see: systemctl status weft-agent", err=True)
    systemd_units.start(AGENT)
    say("This machine has joined. Add a service with: weft enable NAME --port PORT")


def _listed(values: tuple[str, ...]) -> str:
    return f"[{', '.join(map(_quoted, values))}]"


def _quoted(text: str) -> str:
    """A string of TOML, which has no surrogate pairs."""
    import json

    return json.dumps(text, ensure_ascii=False)
