"""`weft doctor`: checks the nftables rules (`weft redirect`) of this machine's transparent proxies.

The rules lead an application's connections to its sidecar.
"""

from collections.abc import Iterator
from pathlib import Path
from shlex import quote

from weft.kernel.errors import EnvironmentProblem
from weft.protocol.transparent import VIRTUAL_RANGE
from weft_cli.units import redirects, systemd
from weft_cli.units.redirects import RedirectState, name_problems, redirect_states
from weft_instance.redirect import machine
from weft_instance.redirect.nft import LoadedRules

from .finding import DoctorFinding, Step, problem, unchecked

NETFILTER = Path("/proc/sys/net/netfilter")
CONNTRACK_FULL = 0.8  # report a problem above this share of the conntrack table; a full one drops connections


_PROBLEMS = {
    RedirectState.NO_SIDECAR: (
        "the sidecar of {service} does not listen on port {port}; start it in transparent mode",
        "systemctl restart weft-service@{service}",
    ),
    RedirectState.STOPPED: (
        "the redirect of {service} has stopped",
        "systemctl restart weft-redirect@{service}",
    ),
    RedirectState.LEFT_OVER: ("stale guard rules of {service} remain", "weft redirect off {service}"),
}


def check_redirects(here: str) -> Iterator[DoctorFinding]:
    try:
        entries = list(redirect_states())
    except EnvironmentProblem as error:
        if redirects.configured_ports():
            yield unchecked(f"redirects were not checked: {error}")
        return
    for rules, state in entries:
        if state is RedirectState.ON:
            yield from _check_active_redirect(rules, here)
        else:
            text, command = (
                template.format(service=rules.service, port=rules.port) for template in _PROBLEMS[state]
            )
            has_unit = (
                state is not RedirectState.NO_SIDECAR or systemd.sidecar_files(rules.service)[0].exists()
            )
            yield problem(text, *([Step(here, command)] if has_unit else []))
    if entries:
        yield from _machine_problems(here, entries[0][0].service)


def _check_active_redirect(rules: LoadedRules, here: str) -> Iterator[DoctorFinding]:
    yield DoctorFinding("ok", f"connections of {rules.caught} go through the sidecar of {rules.service}")
    # Without its earlier flags, a second `weft redirect names` would drop the aliases.
    remedy = "systemctl restart weft-agent" if redirects.NAMES_DROP_IN.exists() else "weft redirect names"
    yield from (problem(text, Step(here, remedy)) for text in name_problems(rules.service))
    for unit in redirects.units_to_restart(rules.service):
        yield problem(f"{unit} started before its redirect", Step(here, f"systemctl restart {quote(unit)}"))
    if rules.caught == f"uid {machine.listener_uid(rules.port)}":
        yield DoctorFinding(
            "note", f"the sidecar of {rules.service} is redirected too; give the app its own user"
        )


def _machine_problems(here: str, service: str) -> Iterator[DoctorFinding]:
    try:
        machine.check_range_unused()
    except EnvironmentProblem as error:
        yield problem(str(error), Step(here, "ip route"))
    if not machine.has_route():
        step = Step(here, f"systemctl restart {redirects.unit_of(service)}")
        text = f"there is no route to {VIRTUAL_RANGE}; restart the redirect, which adds one"
        yield problem(text, *([step] if service in redirects.configured_ports() else []))
    try:
        count, maximum = (int((NETFILTER / f"nf_conntrack_{name}").read_text()) for name in ("count", "max"))
    except OSError:
        return
    if maximum and count > maximum * CONNTRACK_FULL:
        step = Step(here, f"sysctl net.netfilter.nf_conntrack_max={2 * maximum}")
        yield problem(f"the kernel tracks {count} of at most {maximum} connections", step)
