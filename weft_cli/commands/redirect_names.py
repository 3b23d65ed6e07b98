"""`weft redirect names`: makes systemd-resolved ask the agent for the names of the mesh."""

import subprocess
from collections.abc import Sequence
from pathlib import Path

import click

from weft.host.listening import listeners
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import read_token
from weft_instance.redirect.machine import find_program

from ..client.permissions import warn_if_management_token
from ..options.dns import parse_aliases
from ..options.redirect import dry_run_option
from ..units import systemd
from ..units.redirects import NAMES_DROP_IN as DROP_IN
from ..views.output import report, say
from .join import AGENT, SETTINGS_FILE, local_agent
from .join_server import has_server

TOKEN_FILE = systemd.SETTINGS / "names.token"
PROBE = "consul.service.consul"  # every cluster has this name
LINK = "weft0"
LINK_ADDRESS = "169.254.88.53/32"  # systemd-resolved ignores a link without an address


@click.command("names")
@click.option(
    "--dns-token-file",
    "token_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="A token that may read the services.  [default: the DNS token that the agent has]",
)
@click.option(
    "--dns-alias",
    "alias",
    multiple=True,
    metavar="HOST[=SERVICE]",
    help="Resolve the old name HOST to SERVICE, for all processes of this machine. May be repeated.",
)
@click.option("--short", is_flag=True, help="Resolve a plain `orders` as orders.virtual.consul.")
@click.option(
    "--search",
    default="",
    metavar="DOMAIN",
    help="Resolve a plain `orders` as the alias orders.DOMAIN. It takes precedence over --short.",
)
@click.option(
    "--dns-port",
    type=click.IntRange(1, 65535),
    default=8600,
    show_default=True,
    metavar="PORT",
    help="The agent's DNS port.",
)
@click.option("--off", is_flag=True, help="Undo this command.")
@dry_run_option
def command(
    token_file: Path | None,
    alias: tuple[str, ...],
    short: bool,
    search: str,
    dns_port: int,
    off: bool,
    dry_run: bool,
) -> None:
    """Let this machine resolve the names of the mesh.

    systemd-resolved then asks the agent for .consul, .weft and the aliases, and for nothing else. A change
    restarts the agent. Each run replaces the previous aliases.
    """
    token = read_token(token_file) if token_file else ""
    has_token = bool(token) or TOKEN_FILE.exists()
    text = render_drop_in(alias, dns_port, is_short=short, has_token=has_token, search=search)
    if dry_run:
        lines = (
            [f"# remove {DROP_IN}, {TOKEN_FILE} and {LINK}"] if off else [f"# {DROP_IN}", *text.splitlines()]
        )
        say(*lines)
        return
    systemd.require()
    if off:
        if was_on := DROP_IN.exists():
            remove()
            systemd.restart_unless_stopped(AGENT)
        report("This machine no longer resolves the names of the mesh.", has_changed=was_on)
        return
    _check_machine(dns_port)
    if token:
        warn_if_management_token(local_agent().with_token(token), "the agent", "service:read and node:read")
    is_new = bool(token) and systemd.write(TOKEN_FILE, f"{token}\n")
    if is_new := systemd.write(DROP_IN, text, 0o644) or is_new:
        systemd.reload()
    has_changed = systemd.start(AGENT, restart=is_new or not _is_resolving(dns_port))
    report(
        "systemd-resolved now asks the agent. Try: getent hosts NAME.virtual.consul", has_changed=has_changed
    )
    if subprocess.run(["getent", "hosts", PROBE], capture_output=True).returncode:
        say(
            f"warning: {PROBE} does not resolve; give --dns-token-file, and let /etc/resolv.conf name "
            f"systemd-resolved",
            err=True,
        )


def render_drop_in(
    aliases: Sequence[str], port: int, *, is_short: bool, has_token: bool, search: str = ""
) -> str:
    """Returns a drop-in for the agent's unit that sets up a network link for mesh names. A global DNS server
    would not work, because systemd-resolved keeps using the global server that answered last. The agent
    starts even if one of the drop-in's commands fails. Warns of a plain alias. Raises BadParameter."""
    hosts = [alias.to_text(omit_final_dot=True) for alias in parse_aliases(aliases, "--dns-alias")]
    if plain := [host for host in hosts if "." not in host]:
        say(f"warning: only --search or --short resolves a plain name such as {plain[0]}", err=True)
    if search and not any(host.lower().endswith(f".{search.lower()}") for host in hosts):
        raise click.BadParameter(f"no --dns-alias ends in {search[:80]!r}; add one", param_hint="--search")
    # As a routing domain, a plain `dev` would take over that whole top-level domain.
    domains = [f"~{domain}" for domain in ("consul", "weft", *(host for host in hosts if "." in host))]
    domains += filter(None, (search, "virtual.consul" if is_short else ""))
    steps = (
        f"ip link add {LINK} type dummy",
        f"ip link add {LINK} type bridge",  # for kernels without dummy links
        f"ip address replace {LINK_ADDRESS} dev {LINK}",
        f"ip link set {LINK} up",
        f"resolvectl default-route {LINK} no",
        f"resolvectl llmnr {LINK} no",
        f"resolvectl dnssec {LINK} no",
        f"resolvectl dnsovertls {LINK} no",
        f"resolvectl domain {LINK} {' '.join(domains)}",
        f"resolvectl dns {LINK} 127.0.0.1:{port}",
    )
    lines = ["[Unit]", "After=systemd-resolved.service", "[Service]"]
    if has_token:
        lines += [
            f"LoadCredential=names-token:{TOKEN_FILE}",
            "Environment=WEFT_DNS_TOKEN_FILE=%t/credentials/%n/names-token",
        ]
    if aliases:
        lines.append(f'Environment="WEFT_DNS_ALIAS={" ".join(aliases)}"')
    return "\n".join([*lines, *(f"ExecStartPost=-+{step}" for step in steps), ""])


def remove() -> None:
    """Removes the DNS link, the agent's drop-in and the token file. Raises EnvironmentProblem."""
    if DROP_IN.exists():
        subprocess.run([find_program("ip"), "link", "delete", LINK], capture_output=True)
        systemd.remove_with_folders(DROP_IN, TOKEN_FILE)


def _is_resolving(port: int) -> bool:
    shown = subprocess.run(["resolvectl", "dns", LINK], capture_output=True, text=True).stdout
    return f"127.0.0.1:{port}".removesuffix(":53") in shown


def _check_machine(dns_port: int) -> None:
    find_program("ip")
    if systemd.show(AGENT, "ActiveState") == "inactive" and not SETTINGS_FILE.exists():
        remedy = (
            "on a server, set up the resolver as the manual's page on DNS says"
            if has_server()
            else "run `weft join` first"
        )
        raise EnvironmentProblem(f"this machine has no weft-agent; {remedy}")
    is_active = systemd.show(AGENT, "ActiveState") == "active"
    if is_active and not any(listener.accepts_host("127.0.0.1") for listener in listeners(dns_port)):
        raise EnvironmentProblem(f"the agent is not listening for DNS on port {dns_port}; check --dns-port")
    if systemd.show("systemd-resolved.service", "ActiveState") != "active":
        raise EnvironmentProblem(
            "systemd-resolved is not running; let your resolver forward .consul to the agent, "
            "in dnsmasq with server=/consul/127.0.0.1#8600"
        )
