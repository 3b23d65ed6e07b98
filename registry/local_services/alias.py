"""The status of an alias check: the worst of another service's or another node's checks. Sans-IO."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from weft.kernel.codes import Code
from weft.protocol.check_outputs import with_absence

from ..acl.access import Access
from ..acl.authorizer import ALLOW_ALL, Authorizer
from ..catalog.acl_rules import WATCH_ACL
from ..catalog.health import read_service
from ..catalog.state import State, WatchKey
from ..catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, read_node_checks
from ..catalog.tables.nodes import NODES, watch_node
from ..catalog.tables.services import SERVICES, watch_service
from ..mesh.absence import is_due_to_absence
from .permission import acl_names
from .status import CheckResult


class AliasStatus(NamedTuple):
    outcome: CheckResult
    keys: tuple[WatchKey, ...]


def evaluate(state: State, check: Check, may: Authorizer = ALLOW_ALL) -> AliasStatus:
    """Evaluates an alias check. Its target is `AliasService` on `AliasNode`, or the node if no service is
    set.

    A target that the permissions `may` cannot read counts as missing. Three targets are always readable: the
    check's own node, its own service and, if that service is a proxy, the proxy's destination on this node.
    The token that registered the check may write both services.
    """
    node = check.definition.alias_node or check.node
    target = check.definition.alias_service
    rows = read_node_checks(state, node).rows
    is_here = node == check.node
    node_known = (node,) in state[NODES] and (is_here or may.allows("node", node, Access.READ))
    service = state[SERVICES].get((node, target))
    own = state[SERVICES].get((check.node, check.service_id))
    names = acl_names(own) if own and is_here else ()
    service_known = (
        node_known
        and service is not None
        and (service.name in names or may.allows("service", service.name, Access.READ))
    )
    outcome = aggregate_status(check, node_known, service_known, rows)
    rights = (WATCH_ACL,) if check.registered_by else ()
    if not target:
        return AliasStatus(outcome, (watch_node(node), *rights))
    entry = read_service(state, node, target)
    # Watch the service if it exists, because the node's key changes with every check on the node.
    keys = (watch_service(entry.rows.service.name),) if entry.rows else entry.keys
    return AliasStatus(outcome, (*keys, *rights))


def aggregate_status(
    check: Check, node_known: bool, service_known: bool, rows: Iterable[Check]
) -> CheckResult:
    """Returns an alias check's result: the worst status among the target's checks. `rows` are all checks on
    the target node. Node checks also count for a service."""
    node = check.definition.alias_node or check.node
    target = check.definition.alias_service
    if not target and not node_known:
        return _not_found(f"Node {node}")
    if target and not service_known:
        return _not_found(f"Service {target}", f" on node {node}")
    return _worst_status(check, [row for row in rows if not row.service_id or row.service_id == target])


def _not_found(what: str, where: str = "") -> CheckResult:
    return CheckResult(CRITICAL, f"{what} could not be found{where}")


def _worst_status(check: Check, checks: Sequence[Check]) -> CheckResult:
    for status in (CRITICAL, WARNING):
        for other in sorted(checks, key=is_due_to_absence):
            if other.status == status and (other.node, other.id) != (check.node, check.id):
                output = f"Aliased check {other.name} failing: {other.output}"
                # Callers can find out whether this node lives, but not whether another does.
                is_unknown = is_due_to_absence(other) and other.node == check.node
                code = Code.AGENT_AWAY if is_unknown else Code.OTHER
                return CheckResult(status, with_absence(output, is_agent_away=is_unknown), code)
    return CheckResult(PASSING, "All checks passing.")
