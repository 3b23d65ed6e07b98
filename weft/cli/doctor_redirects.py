"""The state of this machine's redirects, and what `weft doctor` says about it."""

import socket
from collections.abc import Iterator
from enum import StrEnum
from ipaddress import IPv4Address
from pathlib import Path

from ..kernel.errors import EnvironmentProblem
from ..kernel.transparent import VIRTUAL_RANGE
from ..redirect import machine, nft
from ..redirect.nft import Loaded
from . import redirect_units
from .doctor_finding import Finding

NETFILTER = Path("/proc/sys/net/netfilter")
CONNTRACK_FULL = 0.8  # the kernel drops new connections at 1


class State(StrEnum):
    ON = "on"
    NO_SIDECAR = "no sidecar"
    STOPPED = "stopped"
    LEFT_OVER = "left over"


_PROBLEMS = {
    State.NO_SIDECAR: "the sidecar of {service} does not listen on port {port}; start it in transparent mode",
    State.STOPPED: "the redirect of {service} has stopped; run: systemctl restart weft-redirect@{service}",
    State.LEFT_OVER: "the guard of {service} is left over; run: weft redirect off --service {service}",
}


def states() -> Iterator[tuple[Loaded, State]]:
    """Raises EnvironmentProblem."""
    configured = redirect_units.configured()
    absent = {name: Loaded(name, "", port) for name, port in configured.items()}
    for it in sorted((absent | {it.service: it for it in nft.loaded()}).values()):
        if it.is_held:
            yield it, State.ON if it.is_catching else State.NO_SIDECAR
        else:
            yield it, State.STOPPED if it.service in configured else State.LEFT_OVER


def findings() -> Iterator[Finding]:
    """None on a machine without redirects."""
    try:
        found = list(states())
    except EnvironmentProblem as error:
        if redirect_units.configured():
            yield Finding("note", f"redirects were not checked: {error}")
        return
    for it, state in found:
        if state is State.ON:
            yield from _of_running(it)
        else:
            yield Finding("problem", _PROBLEMS[state].format(service=it.service, port=it.port))
    if found:
        yield from (Finding("problem", text) for text in _machine_problems())


def name_problems(service: str) -> Iterator[str]:
    """Resolves the service's own name as an application would."""
    name = f"{service}.virtual.consul"
    try:
        if IPv4Address(socket.gethostbyname(name)) in VIRTUAL_RANGE:
            return
    except (OSError, UnicodeError):
        pass
    yield f"{name} does not resolve here; see `weft redirect names`, and check the agent's DNS token"


def _of_running(it: Loaded) -> Iterator[Finding]:
    yield Finding("ok", f"connections of {it.caught} go through the sidecar of {it.service}")
    yield from (Finding("problem", text) for text in name_problems(it.service))
    for unit in redirect_units.uncaught(it.service):
        yield Finding("problem", f"{unit} started before its redirect; run: systemctl restart {unit}")
    if it.caught == f"uid {machine.listener_uid(it.port)}":
        yield Finding("note", f"the sidecar of {it.service} is caught too; give the application its own user")


def _machine_problems() -> Iterator[str]:
    try:
        machine.check_range_unused()
    except EnvironmentProblem as error:
        yield str(error)
    if not machine.has_route():
        yield f"there is no route to {VIRTUAL_RANGE}; restart the redirect, which adds one"
    try:
        count, most = (int((NETFILTER / f"nf_conntrack_{it}").read_text()) for it in ("count", "max"))
    except OSError:
        return
    if most and count > most * CONNTRACK_FULL:
        yield f"the kernel tracks {count} of at most {most} connections; raise net.netfilter.nf_conntrack_max"
