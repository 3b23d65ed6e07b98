"""Finds each `weft run` that would not start again, because its application listens beyond loopback."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from weft.answers.catalog import HealthCheck
from weft.kernel.addresses import host_of, is_loopback
from weft.kernel.codes import Code
from weft.protocol.check_outputs import code_of_check
from weft.protocol.supervised import APPLICATION_CHECK

from ..client.api import ADDRESS_DEFAULT, ApiClient
from ..client.suggestions import SIDECAR
from ..doctor.local_proxies import probe_local_proxies
from ..supervisor import exposure
from .finding import Finding

# 0.5.0 gives no code to an application that does not listen on loopback at all.
_ELSEWHERE_ONLY = re.compile(r"the application listens on (\S+:\d+) only; bind it to 127\.0\.0\.1 or ::1")


def check_open_ports(api: ApiClient) -> Iterator[Finding]:
    checks: list[HealthCheck] = api.get("/v1/health/state/any")
    exposed = [(check, addresses) for check in checks if (addresses := _open_addresses(check))]
    # Only `weft dev` has no HTTPS address.
    if not exposed or not api.get("/v1/agent/condition")["Servers"]:
        return
    commands = _local_commands(api)
    for check, addresses in exposed:
        name = f"{check['Node']}/{check['ServiceID']}"
        problem = f"{check['ServiceID']} on {check['Node']} {exposure.describe(addresses)}"
        if commands.get(name) == "run":
            yield Finding("open-port", name, f"{problem}; otherwise its `weft run` will not start again")
        elif name not in commands:  # the catalog does not tell which command has registered an instance
            doubt = "if `weft run` runs it, it will not start again; this command can tell on that machine"
            yield Finding("open-port", name, f"{problem}; {doubt}")


def _open_addresses(check: HealthCheck) -> list[str]:
    if check.get("Name") != APPLICATION_CHECK:
        return []
    code, facts = code_of_check(check)
    if code is Code.EXPOSED:
        return list(facts["addresses"])
    match = _ELSEWHERE_ONLY.fullmatch(check["Output"])
    return [match[1]] if match and not is_loopback(host_of(match[1])) else []


def _local_commands(api: ApiClient) -> dict[str, str]:
    """Returns "run" or "sidecar" by `node/id`, for the instances whose supervisor runs on this machine."""
    commands = {}
    for proxy in probe_local_proxies((api.registry, f"http://{ADDRESS_DEFAULT}"), finds_unsupervised=False):
        if proxy.status and (command := _command_of(proxy.supervisor_pid)):
            commands[proxy.status.instance_key.partition("/")[2].removesuffix(SIDECAR)] = command
    return commands


def _command_of(pid: int) -> str:
    with suppress(OSError):  # it has exited, or is hidden
        words = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")
        return next((word for word in words if word in ("run", "sidecar")), "")
    return ""
