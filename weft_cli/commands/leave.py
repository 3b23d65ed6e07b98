"""`weft leave`: removes this machine from its cluster, and removes all Weft units except a server's."""

import contextlib
import shutil
from collections.abc import Callable
from pathlib import Path

import click

from weft.api_client import local_secret
from weft.api_client.client import ApiClient, is_local
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft_instance.redirect import nft

from ..client.api_options import lazy_api_options, reject_cluster_flag
from ..units import application, ports, proxies, records, redirects, systemd
from ..units.state import weft_units
from ..views.output import report, say, takes_format
from . import enable_maintenance, redirect_names
from .join import AGENT
from .join_server import has_server
from .leave_servers import NodeRemoval

# Maps each unit template to the folder in /etc/weft that holds its settings and secrets.
PROXIES = {"weft-gateway": "gateways", "weft-service": "services", "weft-sidecar": "sidecars"}
SUFFIXES = (".env", ".token", ".credential")
AGENT_FILES = ("join-token", "agent.toml", "names.token")
SERVER_STAYS = "Only this machine's server still runs. Remove it with: weft operator raft remove-peer"


@click.command()
@lazy_api_options
@takes_format
def command(connect: Callable[[], ApiClient], form: str) -> None:
    """Remove this machine, its services and its gateways from the cluster. The weft program stays installed.

    The command first stops each service without failing a request. It needs no token if the agent joined with
    a join token. If no server confirms the removal, the command still removes the units, and then exits 1.
    Run it again once the servers are back.
    """
    systemd.require()
    departure = NodeRemoval(reject_cluster_flag(connect()))
    before = _installed_state()
    instances = records.enabled()
    for record in instances:
        application.detach(record.key)
    systemd.stop(*_proxy_units())
    proxies.stop_all()
    for record in instances:
        if has_server() or (record.registry and not is_local(record.registry)):  # others go with the node
            enable_maintenance.end(record)
        ports.remove(record.key)
    _remove_redirects()
    departure.leave_via_agent()
    systemd.stop(AGENT)
    left_to_do = departure.leave_via_servers()
    departure.save_for_retry()
    redirect_names.remove()
    _remove_files()
    facts = {"ServerRuns": has_server(), "MayStillBeListed": bool(left_to_do)}
    result = SERVER_STAYS if facts["ServerRuns"] else "This machine has left the cluster."
    if left_to_do:
        result = "This machine's agent and proxies are removed."
    report(result, has_changed=_installed_state() != before, form=form, facts=facts)
    if left_to_do:
        raise EnvironmentProblem(left_to_do)
    if others := [path for path in systemd.SETTINGS.glob("*") if not path.name.startswith("server")]:
        say(f"Your own files stay in: {', '.join(sorted(map(str, others)))}", err=True)


def _installed_state() -> set[object]:
    files = (*systemd.SETTINGS.rglob("*"), *systemd.UNITS.rglob("weft-*"), *Path("/var/lib").glob("weft-*"))
    return {*weft_units(), *files}


def _proxy_units() -> list[str]:
    return [unit for unit in weft_units() if unit.partition("@")[0] in PROXIES]


def _remove_redirects() -> None:
    for service in redirects.configured_ports():
        try:
            redirects.turn_off(service, keeps_sidecar=False)
        except WeftError as error:
            say(f"warning: {error}; then run: weft redirect off {service}", err=True)
    with contextlib.suppress(WeftError):  # if nft is not installed, there are no firewall rules to remove
        for rules in nft.list_loaded():
            if not rules.is_held:
                nft.remove_guard(rules.service)


def _remove_files() -> None:
    settings = systemd.SETTINGS
    names: tuple[str, ...] = (
        "weft-agent",
        "weft-proxy",
        "weft-redirect",
        "weft-traffic",
        "weft-upstreams",
        "weft-version",
        *PROXIES,
    )
    if not has_server():
        names += ("weft-secrets",)
    units = [path for name in names for path in systemd.UNITS.glob(f"{name}[.@]*")]
    for name in names:
        shutil.rmtree(Path("/var/lib/private") / name, ignore_errors=True)
        for parent in ("/var/lib", "/run"):
            systemd.remove_state(Path(parent) / name)
    systemd.remove_state(settings / local_secret.USERS.name)
    for drop_ins in filter(Path.is_dir, units):
        systemd.remove_state(drop_ins)
    folders = [settings / name for name in (*PROXIES.values(), "redirects")]
    files = [path for folder in folders for path in folder.glob("*") if path.suffix in SUFFIXES]
    systemd.remove(*units, *files, *(settings / name for name in AGENT_FILES))
    for folder in (*folders, settings / "agent.d", settings):
        with contextlib.suppress(OSError):  # a folder stays if it still holds other files
            folder.rmdir()
