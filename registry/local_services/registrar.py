"""Restricts a check to the rights of the caller that registered it. Sans-IO."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from weft.protocol.check_kinds import ALIAS

from ..acl.caller import Caller
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, Check
from ..catalog.tables.services import SERVICES, Service
from .permission import acl_names


@dataclass(frozen=True, slots=True)
class Registrar:
    """The origin of a registration. `is_from_here` means a local file, or a local program on loopback."""

    caller: Caller
    is_from_here: bool
    is_plain: bool = False  # the request crossed the network as plain HTTP, which exposes tokens

    def restrict(self, checks: Iterable[Check], services: Iterable[Service], state: State) -> list[Check]:
        """Returns `checks`, marked with the caller's restrictions. `services` are registered with them.

        A remotely registered check may reach only its own addresses, and an alias check reads with its
        token's rights.
        """
        new_services = {(row.node, row.id): row for row in services}
        return [self._restrict_check(row, new_services, state) for row in checks]

    def _restrict_check(
        self, check: Check, new_services: Mapping[tuple[str, str], Service], state: State
    ) -> Check:
        def service(service_id: str) -> Service | None:
            key = check.node, service_id
            return new_services.get(key) or state[SERVICES].get(key)

        own = service(check.service_id)
        followed = service(check.definition.alias_service)
        is_here = check.definition.alias_node in ("", check.node)
        follows_itself = own and followed and is_here and followed.name in acl_names(own)
        is_alias = ALIAS in check.definition.types
        old = state[CHECKS].get((check.node, check.id)) if is_alias and self.caller.is_instance else None
        reader = old.registered_by if old and old.definition == check.definition else self.caller.accessor_id
        return replace(
            check,
            from_elsewhere=not self.is_from_here and check.definition.dialled is not None,
            registered_by="" if follows_itself or not is_alias else reader,
        )
