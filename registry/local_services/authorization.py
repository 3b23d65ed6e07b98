"""Authorises registrations, whether they come through the agent, the catalog or a transaction."""

from collections.abc import Iterable

from ..acl.access import Access
from ..acl.caller import Caller
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, Check
from ..catalog.tables.services import SERVICES, Service
from ..replica.attempts import rely_on
from .fixed_part import fixed_part
from .permission import (
    require_check_write,
    require_health_write,
    require_service_change,
    require_service_write,
)


def authorize_register(
    caller: Caller, state: State, services: Iterable[Service], checks: Iterable[Check]
) -> None:
    """Raises PermissionDenied unless the caller may write these services and checks, and any that they
    overwrite. A check's service is found by its ServiceID, never by a service name in the request."""
    authorised = set[tuple[str, str]]()
    for service in services:
        require_service_write(caller, service)
        rely_on(SERVICES, service.node, service.id)
        if taken := state[SERVICES].get((service.node, service.id)):
            require_service_change(caller, taken)
        if caller.is_instance and not (taken and fixed_part(taken) == fixed_part(service)):
            caller.require_token()
        authorised.add((service.node, service.id))
    for check in checks:
        if (check.node, check.service_id) not in authorised:
            _authorize_new_check(caller, state, check)
        rely_on(CHECKS, check.node, check.id)
        if old := state[CHECKS].get((check.node, check.id)):
            require_check_write(caller, old)
        if check.definition.args and not (old and old.definition == check.definition):
            caller.require_token()


def _authorize_new_check(caller: Caller, state: State, check: Check) -> None:
    rely_on(SERVICES, check.node, check.service_id)
    if service := state[SERVICES].get((check.node, check.service_id)):
        require_health_write(caller, service.node, service.id, service.name)
    else:
        caller.require("node", check.node, Access.WRITE)
