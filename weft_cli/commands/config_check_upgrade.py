"""`weft config check-upgrade`: names what this release will treat differently in a running mesh.

To find something more, add a function of `upgrade_checks` to `CHECKS`.
"""

from collections.abc import Callable, Iterator

import click

from weft.protocol.releases import THIS_RELEASE

from ..client.api import ApiClient, ApiError, api_options
from ..upgrade_checks import access, discovery, entries, guards, logins, open_ports, tokens, versions
from ..upgrade_checks.finding import Finding
from ..views.output import say, show_json, takes_format
from ..views.progress import working

Check = Callable[[ApiClient], Iterator[Finding]]

CHECKS: dict[str, Check] = {
    "agents": versions.check_agents,
    "proxies": versions.check_proxies,
    "peers": versions.check_peers,
    "open ports": open_ports.check_open_ports,
    "rewrites": guards.check_rewrites,
    "denies": guards.check_denies,
    "guards on ports": guards.check_port_guards,
    "retries": guards.check_retries,
    "denies behind fail-overs": guards.check_denied_failovers,
    "config entries": entries.check_entries,
    "folders": entries.check_folders,
    "registrations": entries.check_registrations,
    "callers by mesh discovery": discovery.check_hosts_of_rows,
    "default tokens": access.check_default_tokens,
    "token for all services": tokens.check_services_token,
    "tokens that end": tokens.check_ending_tokens,
    "intentions": access.check_intentions,
    "auth methods": access.check_auth_methods,
    "logins": logins.check_logins,
    "JWT providers": logins.check_providers,
}


@click.command("check-upgrade")
@api_options
@takes_format
@working("Checking the upgrade")
def check_upgrade(api: ApiClient, form: str) -> None:
    """List what this release will treat differently.

    Run it against the old servers before an upgrade, with a token that may read everything. It exits with 1
    if a process is too old, a `weft run` would not start again, a new registration would be refused, calls
    would be denied or retried differently, logins would be judged differently, or it could not check
    everything. A line that begins with "note:" names what you must check yourself, and does not change the
    exit code.
    """
    findings = list(_run(api, "servers", versions.check_servers))
    if any(finding.kind == "server" for finding in findings):  # older servers may lack the other routes
        findings.append(Finding("unchecked", "", "cannot check anything else until the servers are upgraded"))
    else:
        findings += (finding for subject, check in CHECKS.items() for finding in _run(api, subject, check))
    if why := api.acl_filter_hint(is_empty=True):
        findings.append(Finding("unchecked", "", f"cannot check everything, because {why}"))
    is_blocked = any(finding.blocks for finding in findings)
    if form == "json":
        show_json([{key.title(): value for key, value in row._asdict().items()} for row in findings])
    else:
        lines = [finding.text for finding in findings if finding.blocks]
        notes = [f"note: {finding.text}" for finding in findings if not finding.blocks]
        say(*(lines or [f"Found nothing that stands in the way of {THIS_RELEASE}."]), *notes)
    if is_blocked:
        raise click.exceptions.Exit(1)


def _run(api: ApiClient, subject: str, check: Check) -> Iterator[Finding]:
    try:
        with working(f"Checking {subject}"):
            yield from check(api)
    except ApiError as error:
        yield Finding("unchecked", subject, f"cannot check the {subject}: {error}")
