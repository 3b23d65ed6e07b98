"""Authorises registrations, whether they come through the agent, the catalog or a transaction."""

from collections.abc import Iterable

from ..acl.access import Access
from ..acl.caller import Caller
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, PASSING, SYNC_REFUSED, Check
from ..catalog.tables.services import SERVICES, Service
from .permission import may_change_service, may_write_check, may_write_service


def may_register(caller: Caller, state: State, services: Iterable[Service], checks: Iterable[Check]) -> None:
    """Raises PermissionDenied unless the caller may write these services and checks, and any that they
    overwrite. A check's service is found by its ServiceID, never by a service name in the request."""
    authorised = set[tuple[str, str]]()
    for service in services:
        may_write_service(caller, service)
        if taken := state[SERVICES].get((service.node, service.id)):
            may_change_service(caller, taken)
        authorised.add((service.node, service.id))
    for check in checks:
        if _is_bad_news(check) and caller.may.allows("node", check.node, Access.WRITE):
            continue
        if (check.node, check.service_id) not in authorised:
            _may_add(caller, state, check)
        if old := state[CHECKS].get((check.node, check.id)):
            may_write_check(caller, old)


def _may_add(caller: Caller, state: State, check: Check) -> None:
    """A check of an existing service needs service:write. Any other check needs node:write."""
    if service := state[SERVICES].get((check.node, check.service_id)):
        caller.require_found("service", service.name, Access.WRITE)
    else:
        caller.require("node", check.node, Access.WRITE)


def _is_bad_news(check: Check) -> bool:
    """node:write may deregister any instance of its node, so it may also mark one as unhealthy."""
    return check.id == SYNC_REFUSED + check.service_id and check.status != PASSING and not check.type
