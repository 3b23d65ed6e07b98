"""Health checks of nodes and instances. `cross_table/registrations.py` registers and deregisters them."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from functools import lru_cache
from typing import Any, Final, Self

from weft.pb.catalog.v1 import command_pb2, state_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.check_kinds import ALIAS, DIALLED, PROBED, SCRIPT, TTL, CheckKind

from ...errors import InvalidCommand, NotFound
from .. import interning, limits, rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete, on_put
from ..proxy_config import parse_object
from ..rows import NO_INDEXES, Indexes, expect_modify_index, indexes_to_pb, with_values
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Table
from .nodes import NODES, Node, watch_node
from .services import SERVICES, SERVICES_BY_NAME, Service, health_watch_keys, watch_service

PASSING: Final = "passing"
WARNING: Final = "warning"
CRITICAL: Final = "critical"
STATUSES = (PASSING, WARNING, CRITICAL)
NODE_ALIVE_ID = "serfHealth"  # Consul's clients expect this id, and this name
NODE_ALIVE_NAME = "Serf Health Status"
NODE_ALIVE_OUTPUT = "Agent alive and reachable"
NODE_MAINTENANCE = "_node_maintenance"
SERVICE_MAINTENANCE = "_service_maintenance:"  # a prefix; the service's id is appended
"""Consul's ids for the checks that put a node or an instance into maintenance."""

OUTPUT_CHARS_MAX = 4096
"""Limits a check's output and notes, which people read. Agents truncate the output. Consul allows 4 KiB."""

CHECK_ARGS_MAX = 64
"""The most arguments of a script check. A longer command line belongs in a file."""

_DAYS_30_MS = 30 * 24 * 60 * 60 * 1000


@dataclass(frozen=True, slots=True)
class CheckDefinition:
    """How an agent runs a check. 0 and "" mean unset."""

    interval_ms: int = 0
    timeout_ms: int = 0
    ttl_ms: int = 0
    deregister_critical_after_ms: int = 0
    http: str = ""
    method: str = ""
    header_json: bytes = b""
    body: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    tcp: str = ""
    tcp_use_tls: bool = False
    grpc: str = ""
    grpc_use_tls: bool = False
    alias_node: str = ""
    alias_service: str = ""
    success_before_passing: int = 0
    failures_before_warning: int = 0
    failures_before_critical: int = 0
    udp: str = ""
    h2ping: str = ""
    h2ping_plaintext: bool = False
    os_service: str = ""
    args: tuple[str, ...] = ()
    output_bytes_max: int = 0
    disable_redirects: bool = False

    def target(self, kind: CheckKind) -> str:
        text: str = getattr(self, kind.name)
        return text

    def with_targets(self, targets: Mapping[CheckKind, str]) -> Self:
        changes: dict[str, Any] = {kind.name: target for kind, target in targets.items()}
        return with_values(self, **changes)

    @property
    def dialled(self) -> CheckKind | None:
        """The kind whose address a probe connects to."""
        return next(filter(self.target, DIALLED), None)

    @property
    def types(self) -> list[str]:
        """Each type for which the definition has a field. A check that an agent runs has exactly one."""
        given = {kind.name: self.target(kind) for kind in PROBED}
        others = {SCRIPT: self.args, ALIAS: self.alias_service or self.alias_node, TTL: self.ttl_ms}
        return [name for name, value in {**given, **others}.items() if value]


NO_DEFINITION = CheckDefinition()


@dataclass(frozen=True, slots=True)
class Check:
    """A health check. A check without `service_id` belongs to the node, and affects all its instances.

    `apply` copies `service_name` and `service_tags` from the service.
    """

    node: str
    id: str
    name: str
    status: str = CRITICAL
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    type: str = ""  # one of `definition.types`, "maintenance" or ""
    exposed_port: int = 0
    definition: CheckDefinition = NO_DEFINITION
    # True if the check was registered over the network. It may then probe only its own service and node.
    from_elsewhere: bool = False
    # The accessor id of the registering token, or "". An alias check may read only what this token may.
    registered_by: str = ""
    code: str = ""  # from `code_to_store`; rows from before 0.5.0 have none
    indexes: Indexes = NO_INDEXES

    @property
    def marks_lost_node(self) -> bool:
        return self.id == NODE_ALIVE_ID and self.status == CRITICAL


CHECKS: Table[Check] = Table(
    Layout("check", Check, shared=("definition",), unshared=("id", "output")),
    place=3,
    key=("node", "id"),
    watches=lambda row: (WATCH_CHECKS, watch_node(row.node)),
)
CHECKS_BY_SERVICE = CHECKS.index("node", "service_id", "id")
LOST_NODES = CHECKS.index("node", "id", where="marks_lost_node")

WATCH_CHECKS: WatchKey = ("checks",)


# Reads


def read_node_checks(state: State, node: str) -> Read[tuple[Check, ...]]:
    return state.read(tuple(state[CHECKS].prefix((node,))), watch_node(node))


def read_service_checks(state: State, name: str) -> Read[tuple[Check, ...]]:
    """The instances' own checks, without those of their nodes (health/checks)."""
    rows = state[SERVICES_BY_NAME].prefix((name,))
    checks = (check for row in rows for check in state[CHECKS_BY_SERVICE].prefix((row.node, row.id)))
    return state.read(tuple(checks), watch_service(name))


def read_checks_by_status(state: State, status: str = "any") -> Read[tuple[Check, ...]]:
    rows = (row for row in state[CHECKS].values() if status in ("any", row.status))
    return state.read(tuple(rows), WATCH_CHECKS)


def checks_of(state: State, row: Service) -> tuple[Check, ...]:
    return (
        *state[CHECKS_BY_SERVICE].prefix((row.node, "")),
        *state[CHECKS_BY_SERVICE].prefix((row.node, row.id)),
    )


def require_check(draft: Draft, node: str, check_id: str) -> Check:
    check = draft.state[CHECKS].get((node, check_id))
    if not check:
        raise NotFound(f"Check {check_id[:64]!r} does not exist on node {node[:64]!r}")
    return check


def is_maintenance(check: Check) -> bool:
    """Whether the check marks maintenance mode. An operator sets such a check, and no probe changes it."""
    return check.id == NODE_MAINTENANCE or check.id.startswith(SERVICE_MAINTENANCE)


def worst_status(checks: tuple[Check, ...]) -> str:
    worst = PASSING
    for check in checks:
        if check.status == CRITICAL:
            return CRITICAL
        if check.status == WARNING:
            worst = WARNING
    return worst


# Changes


def update_check(
    stamp: Stamp,
    node: str,
    check_id: str,
    status: str,
    output: str,
    code: str = "",
    *,
    expected_modify_index: int = 0,
) -> Command:
    """Sets a check's status, output and code. Fails with NotFound, or with Conflict if the index is stale."""
    command = new_command(stamp)
    command.update_check.CopyFrom(
        command_pb2.UpdateCheck(
            node=node,
            check_id=check_id,
            status=status,
            output=output,
            code=code,
            expected_modify_index=expected_modify_index,
        )
    )
    return command


@validates("update_check")
def _validate_update(command: command_pb2.UpdateCheck) -> None:
    validate_status(command.status)
    rules.check_length("Output", command.output, OUTPUT_CHARS_MAX)


@handles("update_check")
def _apply_update_check(draft: Draft, command: command_pb2.UpdateCheck) -> str:
    check = require_check(draft, command.node, command.check_id)
    expect_modify_index(check.indexes, command.expected_modify_index)
    draft.put(CHECKS, with_values(check, status=command.status, output=command.output, code=command.code))
    return ""


def put_check(draft: Draft, row: Check) -> None:
    """Stores a valid check. Raises NotFound if its service is missing."""
    service = draft.state[SERVICES].get((row.node, row.service_id)) if row.service_id else None
    if row.service_id and not service:
        raise NotFound(f"ServiceID {row.service_id[:64]!r} does not exist on node {row.node!r}")
    _put_with_service_fields(draft, row, service)


def _put_with_service_fields(draft: Draft, row: Check, service: Service | None) -> None:
    name, tags = (service.name, service.tags) if service else ("", ())
    if (row.service_name, row.service_tags) != (name, tags):
        row = with_values(row, service_name=name, service_tags=tags)
    draft.put(CHECKS, row)


def _notify_health(draft: Draft, row: Check) -> None:
    """Wakes the health queries for the check's instance or, for a node check, for all instances there."""
    if not row.service_id:
        for instance in draft.state[SERVICES].prefix((row.node,)):
            draft.touched.update(health_watch_keys(instance))
    elif service := draft.state[SERVICES].get((row.node, row.service_id)):
        draft.touched.update(health_watch_keys(service))


@on_put(CHECKS)
def _notify_on_put(draft: Draft, old: Check | None, row: Check) -> None:
    if old and old.service_id != row.service_id:
        _notify_health(draft, old)
    _notify_health(draft, row)


@on_delete(CHECKS)
def _notify_on_delete(draft: Draft, row: Check) -> None:
    _notify_health(draft, row)


@on_put(SERVICES)
def _rename_with_service(draft: Draft, old: Service | None, service: Service) -> None:
    if old and (old.name, old.tags) != (service.name, service.tags):
        for row in draft.state[CHECKS_BY_SERVICE].prefix((service.node, service.id)):
            _put_with_service_fields(draft, row, service)


@on_delete(SERVICES)
def _delete_with_service(draft: Draft, service: Service) -> None:
    draft.delete(CHECKS, *draft.state[CHECKS_BY_SERVICE].prefix((service.node, service.id)))


@on_delete(NODES)
def _delete_with_node(draft: Draft, node: Node) -> None:
    draft.delete(CHECKS, *draft.state[CHECKS_BY_SERVICE].prefix((node.name, "")))


# Validation


def validate_check(row: Check) -> None:
    rules.check_label("CheckID", row.id)
    if row.name:
        rules.check_label("Check Name", row.name)
    validate_status(row.status)
    rules.check_length("Notes", row.notes, OUTPUT_CHARS_MAX)
    rules.check_length("Output", row.output, OUTPUT_CHARS_MAX)
    if row.service_id:
        rules.check_label("ServiceID", row.service_id)
    rules.check_length("Type", row.type, limits.LABEL_BYTES_MAX)
    rules.check_port("ExposedPort", row.exposed_port)
    rules.check_length("RegisteredBy", row.registered_by, limits.LABEL_BYTES_MAX)
    if row.definition is not NO_DEFINITION:
        _validate_definition(row.definition)


_DEFINITION_TEXTS = tuple(field.name for field in fields(CheckDefinition) if field.type is str)


def _validate_definition(definition: CheckDefinition) -> None:
    parse_object(definition.header_json, "Header")
    rules.check_length("Body", definition.body, limits.JSON_BYTES_MAX)
    for field in _DEFINITION_TEXTS:
        rules.check_length(field, getattr(definition, field), limits.JSON_BYTES_MAX)
    refuse_unless(len(definition.args) <= CHECK_ARGS_MAX, f"args: at most {CHECK_ARGS_MAX}")
    for argument in definition.args:
        rules.check_length("args", argument, limits.JSON_BYTES_MAX)
    for field in ("interval_ms", "timeout_ms", "ttl_ms", "deregister_critical_after_ms"):
        if not 0 <= getattr(definition, field) <= _DAYS_30_MS:
            raise InvalidCommand(f"{field}: at most 30 days")


def validate_status(value: str) -> None:
    if value not in STATUSES:
        raise InvalidCommand(f"Invalid check status: {value[:64]!r}; use {', '.join(STATUSES)}")


# Protobuf


_DEFINITION_FIELDS = tuple(CheckDefinition.__dataclass_fields__)


def check_to_pb(row: Check) -> state_pb2.Check:
    definition = None
    if row.definition != NO_DEFINITION:
        definition = state_pb2.CheckDefinition(
            **{name: getattr(row.definition, name) for name in _DEFINITION_FIELDS}
        )
    return state_pb2.Check(
        node=row.node,
        id=row.id,
        name=row.name,
        status=row.status,
        notes=row.notes,
        output=row.output,
        service_id=row.service_id,
        service_name=row.service_name,
        service_tags=row.service_tags,
        type=row.type,
        exposed_port=row.exposed_port,
        definition=definition,
        from_elsewhere=row.from_elsewhere,
        registered_by=row.registered_by,
        indexes=indexes_to_pb(row.indexes),
        code=row.code,
    )


def check_from_pb(row: state_pb2.Check) -> Check:
    text = interning.intern_str
    definition = NO_DEFINITION
    if row.HasField("definition"):
        definition = _intern_definition(row.definition.SerializeToString(deterministic=True))
    return Check(
        node=text(row.node),
        id=text(row.id),
        name=text(row.name),
        status=text(row.status),
        notes=row.notes,
        output=row.output,
        service_id=text(row.service_id),
        service_name=text(row.service_name),
        service_tags=interning.intern_tags(tuple(row.service_tags)),
        type=text(row.type),
        exposed_port=row.exposed_port,
        definition=definition,
        from_elsewhere=row.from_elsewhere,
        registered_by=text(row.registered_by),
        indexes=interning.indexes(row.indexes.create, row.indexes.modify),
        code=text(row.code),
    )


@lru_cache(interning.CACHE_SIZE)
def _intern_definition(encoded: bytes) -> CheckDefinition:
    row = state_pb2.CheckDefinition.FromString(encoded)
    fields = {name: getattr(row, name) for name in _DEFINITION_FIELDS}
    fields["args"] = tuple(row.args)
    return CheckDefinition(**fields)
