"""Anti-entropy: computes the writes ("steps") that make the catalog match this node's local state. Sans-IO.

The agent is the authority on its node. Services and checks are compared as API JSON. The comparison ignores
indexes, and fields that this version does not know, or the agent would resend to a newer server for ever.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field

from weft.answers.catalog import HealthCheck, Node, Service
from weft.protocol.check_outputs import code_of_check

from ...catalog.tables.checks import PASSING
from ...catalog.tables.virtual_addresses import VIRTUAL_TAG

NODE_FIELDS = ("ID", "Address", "Datacenter", "TaggedAddresses", "Meta")
SERVICE_FIELDS = (
    *("Kind", "ID", "Service", "Tags", "Address", "TaggedAddresses", "Meta", "Port", "SocketPath"),
    *("Locality", "Ports", "Weights", "EnableTagOverride", "Proxy", "Connect"),
)
CHECK_FIELDS = (
    *("CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "Type", "Interval", "Timeout"),
    "ExposedPort",
)


CHECKS_PER_STEP_MAX = 64  # this many checks fit into one request body, even with 4 KiB of output each
MAINTENANCE = "maintenance"  # the type of the checks that maintenance mode creates


@dataclass(frozen=True, slots=True)
class NodeState:
    """The local or the remote state of a node, as API JSON. `node` is None if the node is not registered."""

    node: Node | None
    services: Mapping[str, Service] = field(default_factory=dict)
    checks: Mapping[str, HealthCheck] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class RegisterNode:
    node: Node


@dataclass(frozen=True, slots=True)
class Register:
    """Registers a service and its checks. `service` is None if only checks have changed. `owner` is the
    service id, or "" for node checks."""

    owner: str
    service: Service | None
    checks: tuple[HealthCheck, ...]


@dataclass(frozen=True, slots=True)
class Deregister:
    """Removes a service with its checks, or one check."""

    service_id: str = ""
    check_id: str = ""


Step = RegisterNode | Register | Deregister


def plan(
    local: NodeState, remote: NodeState, not_ours: frozenset[str], new_tags: Container[str] = ()
) -> list[Step]:
    """Returns the steps that make `remote` equal to `local`. Checks in `not_ours` belong to the servers.

    `new_tags` has the services with EnableTagOverride that were registered since the last sync. Removals come
    first, so that a service with a new id never appears twice.
    """
    assert local.node is not None
    steps: list[Step] = []
    if remote.node is None or not fields_equal(local.node, remote.node, NODE_FIELDS):
        steps.append(RegisterNode(local.node))
    gone = dict.fromkeys(service_id for service_id in remote.services if service_id not in local.services)
    steps += [Deregister(service_id=service_id) for service_id in gone]
    steps += [
        Deregister(check_id=key)
        for key, row in remote.checks.items()
        if key not in local.checks and key not in not_ours and row["ServiceID"] not in gone
    ]
    return steps + _plan_registrations(local, remote, new_tags)


def deregister_conflicts(refused: Register, remote: NodeState) -> list[Deregister]:
    """Returns deregistrations for the catalog's service and checks whose ids clash with a refused
    registration. They belong to another service, and overwriting them needs its token, which is gone."""
    there = remote.services.get(refused.owner)
    if refused.service and there and _service_names(there) != _service_names(refused.service):
        return [Deregister(service_id=refused.owner), *_deregister_moved_checks(refused, remote)]
    return _deregister_moved_checks(refused, remote)


def plan_health_alone(refused: Iterable[Register], remote: NodeState) -> list[Register]:
    """Returns the checks of refused registrations whose instances are in the catalog, without the service."""
    return [
        Register(step.owner, None, step.checks)
        for step in refused
        if step.owner in remote.services and step.checks
    ]


def deregister_untrue(refused: Iterable[Register], remote: NodeState) -> list[Deregister]:
    """Removes each instance whose change of health the servers refuse, because its row would mislead."""
    owners = {
        step.owner: None
        for step in refused
        for row in step.checks
        if row["Status"] != (known["Status"] if (known := remote.checks.get(row["CheckID"])) else PASSING)
    }
    return [Deregister(service_id=owner) for owner in owners]


def plan_records(service_ids: Iterable[str], local: NodeState, remote: NodeState) -> list[Register]:
    """Registers unchanged services again, so that the servers learn which tokens have registered them."""
    return [
        Register(key, _with_catalog_tags(local.services[key], there), ())
        for key in service_ids
        if (there := remote.services.get(key))
    ]


def _service_names(service: Service) -> tuple[str, str]:
    return service["Service"], (service.get("Proxy") or {}).get("DestinationServiceName") or ""


def _deregister_moved_checks(step: Register, remote: NodeState) -> list[Deregister]:
    existing = filter(None, (remote.checks.get(check["CheckID"]) for check in step.checks))
    return [Deregister(check_id=check["CheckID"]) for check in existing if check["ServiceID"] != step.owner]


def _plan_registrations(local: NodeState, remote: NodeState, new_tags: Container[str]) -> list[Step]:
    changed: dict[str, list[HealthCheck]] = {}
    for key, row in local.checks.items():
        if not _checks_equal(row, remote.checks.get(key)):
            changed.setdefault(row["ServiceID"], []).append(row)
    steps: list[Step] = []
    for owner in ("", *local.services):
        # Always send a service in `new_tags`: its tags in the catalog may have changed since the last read.
        there = None if owner in new_tags else remote.services.get(owner)
        service = _service_to_send(local.services[owner], there) if owner else None
        checks = changed.get(owner, [])
        for at in range(0, len(checks) or bool(service), CHECKS_PER_STEP_MAX):
            steps.append(Register(owner, service, tuple(checks[at : at + CHECKS_PER_STEP_MAX])))
    return steps


def _checks_equal(here: HealthCheck, there: HealthCheck | None) -> bool:
    """Whether the catalog has the check as it is here. A maintenance check's output is left out, because
    sidecars write their open calls into that field on the servers."""
    if here.get("Type") == MAINTENANCE:
        return fields_equal(here, there, tuple(name for name in CHECK_FIELDS if name != "Output"))
    if there is None or not fields_equal(here, there, CHECK_FIELDS):
        return False
    return here.get("Code") == there.get("Code") or code_of_check(here) == code_of_check(there)


def _service_to_send(here: Service, there: Service | None) -> Service | None:
    """Returns the service to send, or None if the catalog is up to date."""
    here = _with_catalog_tags(here, there)
    return None if fields_equal(here, _strip_virtual_address(there), SERVICE_FIELDS) else here


def _with_catalog_tags(here: Service, there: Service | None) -> Service:
    """With EnableTagOverride, the catalog's tags win, as in Consul."""
    return {**here, "Tags": there["Tags"]} if there and here.get("EnableTagOverride") else here


def _strip_virtual_address(there: Service | None) -> Service | None:
    """Returns the catalog's service without its virtual address, which the servers assign."""
    if there is None or VIRTUAL_TAG not in there.get("TaggedAddresses", {}):
        return there
    tagged = {tag: address for tag, address in there["TaggedAddresses"].items() if tag != VIRTUAL_TAG}
    return {**there, "TaggedAddresses": tagged}


def fields_equal(
    here: Mapping[str, object], there: Mapping[str, object] | None, fields: tuple[str, ...]
) -> bool:
    """Whether these fields are equal. An empty field equals a missing field."""
    if there is None or there is here:  # `apply_steps` keeps the objects that were sent
        return there is here
    ours = list(map(here.get, fields))
    theirs = list(map(there.get, fields))
    return ours == theirs or [value or None for value in ours] == [value or None for value in theirs]


def apply_steps(remote: NodeState, *steps: Step) -> NodeState:
    """Returns the node's state in the catalog after the writes `steps`, which come from one `plan` call."""
    node = remote.node
    services = dict(remote.services)
    checks = dict(remote.checks)
    gone = set[str]()
    for step in steps:
        match step:
            case RegisterNode():
                node = step.node
            case Register(owner, service, rows):
                services |= {owner: service} if service else {}
                checks |= {row["CheckID"]: row for row in rows}
            case Deregister("", check_id):
                checks.pop(check_id, None)
            case Deregister(service_id):
                services.pop(service_id, None)
                gone.add(service_id)
    remaining = {key: row for key, row in checks.items() if row["ServiceID"] not in gone}
    return NodeState(node, services, remaining)
