"""The commands that register and deregister nodes, services and checks."""

from collections.abc import Iterable, Iterator

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.supervised import further_check_id

from ...errors import InvalidCommand, NotFound
from .. import limits
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..rows import expect_modify_index, with_values
from ..rules import refuse_unless
from ..state import State
from ..tables.checks import (
    CHECKS,
    CHECKS_BY_SERVICE,
    Check,
    check_from_pb,
    check_to_pb,
    put_check,
    require_check,
    validate_check,
)
from ..tables.nodes import NODES, Node, node_from_pb, node_to_pb, put_node, validate_node
from ..tables.registrants import record_registrant
from ..tables.services import (
    SERVICES,
    SERVICES_BY_NAME,
    Service,
    service_from_pb,
    service_to_pb,
    validate_service_on,
)
from ..tables.suspended_credentials import SUSPENDED, end_suspension, suspend_credentials


def further_ids(state: State, instance: Service) -> Iterator[str]:
    """The further registrations of a supervised application, which follow its instance."""
    for row in state[SERVICES_BY_NAME].prefix((instance.name, instance.node)):
        alias = state[CHECKS].get((row.node, further_check_id(row.id)))
        if alias and (alias.service_id, alias.definition.alias_service) == (row.id, instance.id):
            yield row.id


def register(
    stamp: Stamp,
    node: Node,
    services: Iterable[Service] = (),
    checks: Iterable[Check] = (),
    *,
    replace_checks_of: Iterable[str] = (),
    resumed_digest: bytes = b"",
    registrant: command_pb2.Registrant | None = None,
) -> Command:
    """Registers a node with services and checks, all or nothing. Unchanged rows keep their modify index."""
    command = new_command(stamp)
    command.register.CopyFrom(
        command_pb2.Register(
            node=node_to_pb(node),
            services=[service_to_pb(row) for row in services],
            checks=[check_to_pb(_without_tags(row)) for row in checks],
            replace_checks_of=list(replace_checks_of),
            resumed_digest=resumed_digest,
            registrant=registrant,
        )
    )
    if registrant:
        command.register.registrant.service_ids.extend(row.id for row in command.register.services)
    return command


def _without_tags(row: Check) -> Check:
    """Returns the check without its service's tags. `apply` copies them from the service anyway."""
    return with_values(row, service_tags=()) if row.service_tags else row


def deregister_services(
    stamp: Stamp, node: str, service_ids: Iterable[str], *, expected_modify_index: int = 0
) -> Command:
    """Removes instances with their checks and credentials, and revokes their leaves.

    Fails with NotFound if any instance is missing. `expected_modify_index` applies to the first instance.
    """
    command = new_command(stamp)
    command.deregister.CopyFrom(
        command_pb2.Deregister(
            node=node, service_ids=list(service_ids), expected_modify_index=expected_modify_index
        )
    )
    return command


def deregister_check(stamp: Stamp, node: str, check_id: str, *, expected_modify_index: int = 0) -> Command:
    """Builds the command that removes a check. It fails with NotFound if the check does not exist."""
    command = new_command(stamp)
    command.deregister.CopyFrom(
        command_pb2.Deregister(node=node, check_id=check_id, expected_modify_index=expected_modify_index)
    )
    return command


def deregister_node(stamp: Stamp, node: str) -> Command:
    command = new_command(stamp)
    command.deregister.CopyFrom(command_pb2.Deregister(node=node))
    return command


def with_suspension(command: Command) -> Command:
    """Makes a deregister command suspend the instances' credentials instead of deleting them."""
    command.deregister.suspends_credentials = True
    return command


@validates("register")
def _validate_register(command: command_pb2.Register) -> None:
    refuse_unless(command.HasField("node"), "Node: missing")
    refuse_unless(
        len(command.services) <= limits.SERVICES_PER_COMMAND_MAX,
        f"Services: more than {limits.SERVICES_PER_COMMAND_MAX} at once",
    )
    refuse_unless(
        len(command.checks) <= limits.CHECKS_PER_COMMAND_MAX,
        f"Checks: more than {limits.CHECKS_PER_COMMAND_MAX} at once",
    )
    node = node_from_pb(command.node)
    validate_node(node)
    for service in map(service_from_pb, command.services):
        validate_service_on(node, service)
    for check in map(check_from_pb, command.checks):
        if check.node != node.name:
            raise InvalidCommand(f"Check {check.id[:64]!r}: belongs to another node")
        validate_check(check)


@handles("register")
def _apply_register(draft: Draft, command: command_pb2.Register) -> str:
    """Stores the node, its services and its checks. Registering unchanged rows wakes no blocking query."""
    node = node_from_pb(command.node)
    put_node(draft, node)
    for service in map(service_from_pb, command.services):
        draft.put(SERVICES, service)
        if draft.state[SUSPENDED]:
            end_suspension(draft, service, command.resumed_digest)
    if command.HasField("registrant"):
        record_registrant(draft, node.name, command.registrant)
    checks = [check_from_pb(row) for row in command.checks]
    _drop_replaced_checks(draft, node.name, set(command.replace_checks_of), {row.id for row in checks})
    for check in checks:
        put_check(draft, check)
    return ""


def _drop_replaced_checks(draft: Draft, node: str, service_ids: set[str], new_check_ids: set[str]) -> None:
    for service_id in sorted(service_ids - {""}):
        for check in tuple(draft.state[CHECKS_BY_SERVICE].prefix((node, service_id))):
            if check.id not in new_check_ids:
                draft.delete(CHECKS, check)


@handles("deregister")
def _apply_deregister(draft: Draft, command: command_pb2.Deregister) -> str:
    if command.suspends_credentials and not command.check_id:
        rows = draft.state[SERVICES].prefix((command.node,))
        ids = set(command.service_ids)
        suspend_credentials(draft, (row for row in rows if not ids or row.id in ids))
    if command.check_id:
        check = require_check(draft, command.node, command.check_id)
        expect_modify_index(check.indexes, command.expected_modify_index)
        draft.delete(CHECKS, check)
    elif command.service_ids:
        services = [_require_service(draft, command.node, service_id) for service_id in command.service_ids]
        expect_modify_index(services[0].indexes, command.expected_modify_index)
        for service in {row.id: row for row in services}.values():
            draft.delete(SERVICES, service)
    elif not draft.delete_key(NODES, command.node):
        raise NotFound(f"Node {command.node[:64]!r} does not exist")
    return ""


def _require_service(draft: Draft, node: str, service_id: str) -> Service:
    service = draft.state[SERVICES].get((node, service_id))
    if not service:
        raise NotFound(f"ServiceID {service_id[:64]!r} does not exist on node {node[:64]!r}")
    return service
