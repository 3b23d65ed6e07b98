"""Checks this machine's units and its agent for `weft doctor`. Sans-IO."""

import re
from collections.abc import Collection, Iterator
from dataclasses import replace
from enum import Enum
from shlex import quote
from typing import TYPE_CHECKING

from weft.answers import Json
from weft.kernel.codes import UNCODED, Code

from .finding import DoctorFinding, Step, note, problem
from .remedies import AGENT, SERVER, Remedies, fix_clock, show_journal

if TYPE_CHECKING:
    from weft_cli.units.state import UnitState

    from .machine import Machine

SECRET_ID = " | awk '/^SecretID/ {print $2}'"
_SETTINGS = re.compile(r"/etc/weft/[\w./@-]+\.(toml|env|hcl|json)")
_KEY = re.compile(r"[\w-]+")  # needs no quoting in a script of sed


def check_stopped(machine: Machine, remedies: Remedies) -> Iterator[DoctorFinding]:
    """Reports systemd units that were stopped by hand, which is always a root cause."""
    for name, unit in machine.units.items():
        if unit.active == "inactive" and not unit.has_failed and not name.startswith("weft-redirect@"):
            step = remedies.run_here(f"systemctl start {quote(name)}")
            yield problem(f"{name} on {machine.name} is stopped", step, explains=[_subject(machine, name)])


def check_disabled(machine: Machine, remedies: Remedies) -> Iterator[DoctorFinding]:
    """Reports a server or agent unit that is set up but disabled. Call it only if no registry responds."""
    if machine.disabled:
        step = remedies.run_here(f"systemctl enable --now {machine.disabled}")
        yield problem(f"{machine.disabled} on {machine.name} is disabled", step, explains=[machine.name])


def check_bind_address(machine: Machine, remedies: Remedies) -> Iterator[DoctorFinding]:
    if machine.moved_to:
        edit = f"""sed -i.bak 's/^bind *=.*/bind = "{machine.moved_to}"/' /etc/weft/server.toml"""
        yield problem(
            f"the server binds {machine.settings['bind']}, but the address of {machine.name} is now "
            f"{machine.moved_to}",
            remedies.run_here(edit),
            remedies.run_here(f"systemctl restart {SERVER}"),
            explains=[machine.name],
        )


def check_failing(machine: Machine, names: Collection[str], remedies: Remedies) -> Iterator[DoctorFinding]:
    for name, unit in machine.units.items():
        if name not in names:
            continue
        if unit.is_running:
            yield DoctorFinding("ok", f"{name} runs", explains=(_subject(machine, name),))
        elif unit.is_crashing:
            text = f"{name} on {machine.name} fails: {unit.reason}"
            steps = _repair_steps(machine, name, unit, remedies)
            yield problem(text, *steps, explains=[_subject(machine, name)])


def check_not_ready(machine: Machine, remedies: Remedies) -> Iterator[DoctorFinding]:
    """Reports units that have started but are not ready. Usually another fault is the cause."""
    for name, unit in machine.units.items():
        if unit.active == "activating" and not unit.is_crashing:
            text = f"{name} on {machine.name} is not ready: {unit.reason}"
            yield problem(text, show_journal(machine.name, name), explains=[_subject(machine, name)])


class TokenFault(Enum):
    """What is wrong with the token that a unit stores. The value goes into the finding."""

    MISSING = "is missing"
    ENDED = "has been deleted, or has expired"
    OUTLIVED = "has ended; the instance goes on, but its next start would fail"
    FOREIGN = "is a local secret that was revoked, or is of another machine or an earlier data directory"
    UNLISTED = "is a local secret for a service that the machine's allowlist lacks"
    ANY_SERVICE = "may write every service"
    MANAGEMENT = "is a management token"


def token_finding(
    machine: Machine, name: str, path: str, fault: TokenFault, remedies: Remedies
) -> DoctorFinding:
    text = f"the token of {name} on {machine.name} {fault.value} ({path})"
    if fault in (TokenFault.ENDED, TokenFault.UNLISTED):
        text += "; if it was revoked on purpose, disable the unit instead"
    does_run = fault in (TokenFault.OUTLIVED, TokenFault.ANY_SERVICE, TokenFault.MANAGEMENT)
    if name == AGENT:
        words = "acl token create --service-identity names"
        steps = [*remedies.deliver_secret(words, machine.name, path, SECRET_ID)]
    else:
        entry = _entry_arguments(machine, name)
        steps = [remedies.run_as_operator(f"machine add {quote(machine.name)} {entry}")]
        if fault is not TokenFault.UNLISTED:
            steps.append(remedies.run_here(f"weft machine token {entry} --out {quote(path)}"))
    if name == AGENT or fault not in (TokenFault.OUTLIVED, TokenFault.ANY_SERVICE):
        steps.append(remedies.run_here(f"systemctl restart {quote(name)}"))
    return problem(text, *steps, explains=[] if does_run else [_subject(machine, name)])


def _entry_arguments(machine: Machine, name: str) -> str:
    """Returns the arguments of `weft machine` that name the unit's service or gateway."""
    template, _, instance = name.partition("@")
    if template != "weft-gateway":
        return quote(instance.partition("@")[0])
    role = "api" if _is_api_gateway(machine, name) else instance
    return f"--gateway {quote(f'{role}={_gateway_name(machine, name)}')}"


def _subject(machine: Machine, name: str) -> str:
    template, _, instance = name.partition("@")
    service = _gateway_name(machine, name) if template == "weft-gateway" else instance.partition("@")[0]
    return f"{machine.name}/{service}" if instance else machine.name


def _gateway_name(machine: Machine, name: str) -> str:
    role = name.partition("@")[2]
    kind = "api" if _is_api_gateway(machine, name) else {"egress": "terminating"}.get(role, role)
    return machine.gateways.get(name, {}).get("WEFT_SERVICE") or f"{kind}-gateway"


def _is_api_gateway(machine: Machine, name: str) -> bool:
    return machine.gateways.get(name, {}).get("WEFT_API", "").lower() in ("1", "true", "yes", "on")


def _repair_steps(machine: Machine, name: str, unit: UnitState, remedies: Remedies) -> tuple[Step, ...]:
    restart = remedies.run_here(f"systemctl restart {quote(name)}")
    # A unit that waits for something has got past its last error.
    coded = unit.last_code if unit.reason == unit.last_error else UNCODED
    template, _, instance = name.partition("@")
    can_join = name == AGENT and bool(remedies.server)
    match coded:  # an application writes to its unit's journal too, so the facts may be anything
        case Code.RESTORED_BESIDE_CLUSTER, _:
            return ()  # no remedy: two clusters have diverged, and the operator must choose which to keep
        case Code.OUTSIDE_CLUSTER, _ if name == SERVER:
            return remedies.rejoin_server(machine.name)
        case Code.SERVER_TOKEN_NEEDED, _ if name == SERVER and remedies.server:
            return *remedies.issue_server_token(machine.name), restart
        case Code.UNKNOWN_SETTING, {"path": str(path), "key": str(wrong), "closest": str(right)} if (
            _SETTINGS.fullmatch(path)
        ):
            if right in machine.settings or not _KEY.fullmatch(wrong + right):
                return _edit(path, remedies), restart
            return remedies.run_here(f"sed -i.bak -E 's/^( *){wrong}( *=)/\\1{right}\\2/' {path}"), restart
        case Code.FILE_EXPOSED, {"path": str(path)} if path.startswith("/"):
            if path.startswith("/run/credentials/"):  # systemd makes this copy anew at each start
                return (show_journal(machine.name, name),)
            return remedies.run_here(f"chmod 600 {quote(path)}"), restart
        case Code.INVALID_FLAG, _ if instance:
            return _edit(f"/etc/weft/{template.removeprefix('weft-')}s/{instance}.env", remedies), restart
        case Code.PORT_TAKEN, {"port": int(port)}:
            return (remedies.run_here(f"ss -Hlntup 'sport = :{port}'"),)
        case Code.WRONG_NODE_NAME, _ if can_join:
            join = f"weft join {remedies.join_address} --node-name {quote(machine.name)}"
            return (remedies.run_here(join),)
        case Code.MEMBERSHIP_DAMAGED, _ if can_join:
            damaged = "/var/lib/weft-agent/membership.json"
            return remedies.run_here(f"mv {damaged} {damaged}.aside"), *remedies.join_agent(machine.name)
        case Code.JOIN_TOKEN_NEEDED, _ if can_join:
            return remedies.join_agent(machine.name)
    if named := _SETTINGS.search(unit.reason):  # any other error that names a file of settings
        return _edit(named[0], remedies), restart
    return (restart,) if unit.active == "failed" else (show_journal(machine.name, name),)


def _edit(path: str, remedies: Remedies) -> Step:
    return remedies.run_here(f"${{EDITOR:-vi}} {quote(path)}")


def check_membership(
    row: Json, host_name: str, remedies: Remedies, *, has_address: bool
) -> Iterator[DoctorFinding]:
    """Checks that the local agent has joined the cluster. `row` is the response of /v1/agent/membership."""
    node = row["Node"]
    state = row["State"]
    if state == "joined":
        ends = row["CertificateEnds"]
        yield DoctorFinding(
            "ok", f"the agent of {node} is at {row['Address']}; certificate valid until {ends}"
        )
        if not has_address:
            text = f"{node} lacks {row['Address']}, which its agent advertises; this is fine only behind NAT"
            edit = f"sed -i.bak '/^advertise *=/d' /etc/weft/agent.toml && systemctl restart {AGENT}"
            yield note(text, *([remedies.run_here(edit)] if remedies.units else []))
    elif state == "joining":
        yield note(f"the agent of {node} is joining: {row['Reason']}")
    elif state in _STATES:
        reason = row["Reason"].removeprefix("this machine is a clone: ")
        text = f"the agent of {node} {_STATES[state]}: {reason}"
        if not remedies.units or state == "foreign cluster":
            text += f"; {row['Remedy']}"
        yield problem(text, *_rejoin_steps(row, host_name, remedies), explains=[remedies.here, node])


_STATES = {
    "expired": "has an expired certificate and no valid join token",
    "removed": "was removed from the cluster",
    "clone": "is a clone",
    "foreign cluster": "finds another cluster at its servers' addresses",
    "wrong clock": "has a wrong clock",
    "no server": "holds no lease, so it may be cut off from the servers",
}


def _rejoin_steps(row: Json, host_name: str, remedies: Remedies) -> tuple[Step, ...]:
    node = row["Node"]
    state = row["State"]
    if state == "wrong clock":
        return (fix_clock(remedies.here),)
    if state == "no server" or not remedies.server:
        return (remedies.show_log(remedies.here),)
    if state == "clone":
        node = host_name if host_name != node else f"{node}-{re.sub('[^0-9a-f]+', '-', row['Address'])}"
        clone = replace(remedies, here=row["Address"])  # a clone's name may be ambiguous, so use its address
        return clone.join_agent(node, f"--node-name {quote(node)} ")
    return remedies.join_agent(node)
