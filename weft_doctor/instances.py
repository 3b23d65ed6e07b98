"""Findings on this machine's instances, based on the status that their supervisors and proxies report."""

from collections.abc import Collection, Iterable, Iterator

from weft_cli.client.wording import format_names
from weft_instance.supervisor import core

from .checks import exposure_finding
from .finding import DoctorFinding, note, problem
from .local_proxies import LocalProxy
from .remedies import Remedies, show_journal
from .troubles import frozen_finding


def check_frozen(node: str, proxies: Iterable[LocalProxy], remedies: Remedies) -> Iterator[DoctorFinding]:
    for proxy in proxies:
        unit = remedies.unit_of(proxy.service, proxy.id)
        subjects = _subjects(node, proxy)
        if proxy.is_frozen:
            who = f"the proxy of {proxy.id}" if proxy.id else "a sidecar or gateway"
            yield frozen_finding(who, node, proxy.pid, unit, subjects)


def check_statuses(
    node: str, proxies: Iterable[LocalProxy], explained: Collection[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Yields a finding for each local instance from its supervisor's status, unless it is in `explained`.

    Call it only if ACLs or an outage hide these instances in the registry. Otherwise their health checks show
    the same.
    """
    for proxy in proxies:
        if proxy.status is None or any(subject in explained for subject in (node, *_subjects(node, proxy))):
            continue
        text = f"{proxy.id} on {node} is {proxy.status}"
        unit = remedies.unit_of(proxy.service, proxy.id)
        steps = [show_journal(node, unit)] if unit else []
        if proxy.status.state == core.IN_SERVICE:
            yield DoctorFinding("ok", text)
        elif proxy.status.state == core.OUT_OF_SERVICE and not proxy.status.is_fault_of_mesh:
            yield problem(f"{text}; start or fix the application", *steps, explains=_subjects(node, proxy))
        elif proxy.status.state == core.CUT_OFF:
            advice = "let this machine reach the servers' ports, or restart it if its token is refused"
            yield problem(f"{text}; {advice}", *steps, explains=_subjects(node, proxy))
        elif proxy.status.state in (core.STOPPING, core.UNROUTED):
            yield note(text)
        else:
            yield problem(text, *steps, explains=_subjects(node, proxy))


def check_exposed(
    node: str, proxies: Iterable[LocalProxy], *, is_dev: bool = False
) -> Iterator[DoctorFinding]:
    """Reports each local application that listens beyond loopback, bypassing its sidecar.

    Like `check_statuses`, call it only if ACLs or an outage hide these instances in the registry.
    """
    for proxy in proxies:
        if proxy.status is not None and proxy.status.exposed:
            yield exposure_finding(proxy.id, node, proxy.status.exposed, is_dev=is_dev)


def check_failing_calls(
    proxies: Iterable[LocalProxy], explained: Collection[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports the upstream services whose calls from local proxies fail for lack of a usable instance.

    Each proxy's `unserved` must hold only recent failures: see `with_recent_failures`.
    """
    callers: dict[str, set[str]] = {}
    for proxy in proxies:
        for service in proxy.unserved:
            callers.setdefault(service, set()).add(proxy.service or f"process {proxy.pid}")
    known = {subject.partition("/")[2] for subject in explained}
    for service in sorted(callers.keys() - known):
        names = format_names(sorted(callers[service]))
        text = f"calls from {names} to {service} fail, because it has no usable instance; start one"
        yield problem(text, remedies.run_as_operator("doctor"))


def _subjects(node: str, proxy: LocalProxy) -> list[str]:
    return [f"{node}/{name}" for name in (proxy.service, proxy.id) if name]
