"""Sans-IO. Anti-entropy: what the servers have of this node, what they should have, and the steps between.

The agent is the truth about its node. Rows are compared as the API shows them, without what only the catalog
decides (indexes) and without fields that this version does not know: a newer server would otherwise be told
the same for ever.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from typing import Any

from ..catalog.tables.virtual_addresses import VIRTUAL_TAG

Json = dict[str, Any]

NODE_FIELDS = ("ID", "Address", "Datacenter", "TaggedAddresses", "Meta")
SERVICE_FIELDS = (
    *(
        "Kind",
        "ID",
        "Service",
        "Tags",
        "Address",
        "TaggedAddresses",
        "Meta",
        "Port",
        "SocketPath",
        "Locality",
    ),
    *("Weights", "EnableTagOverride", "Proxy", "Connect"),
)
CHECK_FIELDS = (
    *("CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "Type", "Interval", "Timeout"),
    "ExposedPort",
)


CHECKS_PER_STEP_MAX = 64  # with outputs of 4 KiB they fit the body of a request
MAINTENANCE = "maintenance"  # the type of checks by which operators take something out


@dataclass(frozen=True, slots=True)
class NodeState:
    """A node as one side has it, in the JSON of the API. `node` is None where it is not known."""

    node: Json | None
    services: Mapping[str, Json] = field(default_factory=dict)
    checks: Mapping[str, Json] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class RegisterNode:
    """The node's own row."""

    node: Json


@dataclass(frozen=True, slots=True)
class Register:
    """A service, where it differs, and those of its checks that do; or checks of the node (`owner` "")."""

    owner: str
    service: Json | None
    checks: tuple[Json, ...]


@dataclass(frozen=True, slots=True)
class Deregister:
    """What nobody has here: a service with its checks, or one check."""

    service_id: str = ""
    check_id: str = ""


Step = RegisterNode | Register | Deregister


def plan(
    local: NodeState, remote: NodeState, not_ours: frozenset[str], new_tags: Container[str] = ()
) -> list[Step]:
    """The steps that make `remote` what `local` is, in order. Checks in `not_ours` are the servers' own.
    `new_tags` has the services with EnableTagOverride that were registered since the servers were told.

    What is no more goes first, so that a service with a new id never shows twice.
    """
    assert local.node is not None
    steps: list[Step] = []
    if remote.node is None or not same(local.node, remote.node, NODE_FIELDS):
        steps.append(RegisterNode(local.node))
    gone = dict.fromkeys(it for it in remote.services if it not in local.services)
    steps += [Deregister(service_id=it) for it in gone]
    steps += [
        Deregister(check_id=key)
        for key, row in remote.checks.items()
        if key not in local.checks and key not in not_ours and row["ServiceID"] not in gone
    ]
    return steps + _told(local, remote, new_tags)


def in_the_way(refused: Register, remote: NodeState) -> list[Deregister]:
    """The removals of rows that hold the step's ids for another service. Only that service's token may
    overwrite them, and the agent no longer has it."""
    there = remote.services.get(refused.owner)
    if refused.service and there and _names(there) != _names(refused.service):
        return [Deregister(service_id=refused.owner), *_moved_checks(refused, remote)]
    return _moved_checks(refused, remote)


def _names(service: Json) -> tuple[str, str]:
    return service["Service"], (service.get("Proxy") or {}).get("DestinationServiceName") or ""


def _moved_checks(step: Register, remote: NodeState) -> list[Deregister]:
    known = filter(None, (remote.checks.get(it["CheckID"]) for it in step.checks))
    return [Deregister(check_id=it["CheckID"]) for it in known if it["ServiceID"] != step.owner]


def _told(local: NodeState, remote: NodeState, new_tags: Container[str]) -> list[Step]:
    changed: dict[str, list[Json]] = {}
    for key, row in local.checks.items():
        if not same(row, remote.checks.get(key), _compared(row)):
            changed.setdefault(row["ServiceID"], []).append(row)
    steps: list[Step] = []
    for owner in ("", *local.services):
        there = None if owner in new_tags else remote.services.get(owner)  # its tags may have changed unseen
        service = _wanted(local.services[owner], there) if owner else None
        checks = changed.get(owner, [])
        for at in range(0, len(checks) or bool(service), CHECKS_PER_STEP_MAX):
            steps.append(Register(owner, service, tuple(checks[at : at + CHECKS_PER_STEP_MAX])))
    return steps


def _compared(check: Json) -> tuple[str, ...]:
    """What is to be equal. The output of one that takes out of use is the servers': there sidecars tell what
    is still open."""
    if check.get("Type") != MAINTENANCE:
        return CHECK_FIELDS
    return tuple(name for name in CHECK_FIELDS if name != "Output")


def _wanted(here: Json, there: Json | None) -> Json | None:
    """The service as it is to be told; None where it is as it should be. With EnableTagOverride tags are
    what the catalog says (Consul's rule)."""
    if there and here.get("EnableTagOverride"):
        here = {**here, "Tags": there.get("Tags")}
    return None if same(here, _own(there), SERVICE_FIELDS) else here


def _own(there: Json | None) -> Json | None:
    """Without the virtual address, which the servers give."""
    if there is None or VIRTUAL_TAG not in there.get("TaggedAddresses", {}):
        return there
    tagged = {tag: it for tag, it in there["TaggedAddresses"].items() if tag != VIRTUAL_TAG}
    return {**there, "TaggedAddresses": tagged}


def same(here: Json, there: Json | None, fields: tuple[str, ...]) -> bool:
    """Whether these fields say the same; what is empty may be left out."""
    return there is not None and all((here.get(it) or None) == (there.get(it) or None) for it in fields)


def after(remote: NodeState, *steps: Step) -> NodeState:
    """What the servers have once these steps of one plan are done."""
    node, services, checks, gone = remote.node, dict(remote.services), dict(remote.checks), set[str]()
    for step in steps:
        match step:
            case RegisterNode():
                node = step.node
            case Register(owner, service, told):
                services |= {owner: service} if service else {}
                checks |= {row["CheckID"]: row for row in told}
            case Deregister("", check_id):
                checks.pop(check_id, None)
            case Deregister(service_id):
                services.pop(service_id, None)
                gone.add(service_id)
    return NodeState(
        node, services, {key: row for key, row in checks.items() if row["ServiceID"] not in gone}
    )
