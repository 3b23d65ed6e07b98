"""`weft config check-upgrade`: names what stands in the way of this release in a running mesh.

To find something more, add a function of `upgrade_checks` to `CHECKS`.
"""

from collections.abc import Callable, Iterator

import click

from weft.api_client.client import ApiClient, ApiError
from weft.protocol.releases import THIS_RELEASE

from ..client.api_options import api_options
from ..upgrade_checks import guards, logins, open_ports, peers, registrations, versions
from ..upgrade_checks.finding import UpgradeFinding
from ..views.output import say, show_json, takes_format
from ..views.progress import working

Check = Callable[[ApiClient], Iterator[UpgradeFinding]]

CHECKS: dict[str, Check] = {
    "agents": versions.check_agents,
    "proxies": versions.check_proxies,
    "peers": versions.check_peers,
    "open ports": open_ports.check_open_ports,
    "auth methods": logins.check_auth_methods,
    "ways into peers": peers.check_ways_to_peers,
    "guards": guards.check_guards,
    "registrations": registrations.check_registrations,
}


@click.command("check-upgrade")
@api_options
@takes_format
@working("Checking the upgrade")
def check_upgrade(api: ApiClient, form: str) -> None:
    """List what stands in the way of this release.

    Run it against the old servers before an upgrade, with a token that may read everything. It exits with 1
    if a server, agent, proxy or peer is too old, or if it could not check everything. A line that begins with
    "note:" names what you must check yourself, and does not change the exit code.
    """
    findings = list(_run(api, "servers", versions.check_servers))
    if any(finding.kind == "server" for finding in findings):  # older servers may lack the other routes
        findings.append(
            UpgradeFinding("unchecked", "", "cannot check anything else until the servers are upgraded")
        )
    else:
        findings += (finding for subject, check in CHECKS.items() for finding in _run(api, subject, check))
    if why := api.acl_filter_hint(is_empty=True):
        findings.append(UpgradeFinding("unchecked", "", f"cannot check everything, because {why}"))
    is_blocked = any(finding.blocks for finding in findings)
    if form == "json":
        show_json([{key.title(): value for key, value in row._asdict().items()} for row in findings])
    else:
        lines = [finding.text for finding in findings if finding.blocks]
        notes = [f"note: {finding.text}" for finding in findings if not finding.blocks]
        say(*(lines or [f"Found nothing that stands in the way of {THIS_RELEASE}."]), *notes)
    if is_blocked:
        raise click.exceptions.Exit(1)


def _run(api: ApiClient, subject: str, check: Check) -> Iterator[UpgradeFinding]:
    try:
        with working(f"Checking {subject}"):
            yield from check(api)
    except ApiError as error:
        yield UpgradeFinding("unchecked", subject, f"cannot check the {subject}: {error}")
