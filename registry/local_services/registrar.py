"""Sans-IO. By whose word a check is there: it may do no more than they may."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from ..acl.caller import Caller
from ..catalog.feature_level import all_servers_know
from ..catalog.state import State
from ..catalog.tables.checks import REACH_LEVEL, Check
from ..catalog.tables.services import SERVICES, Service
from .permission import names_of


@dataclass(frozen=True, slots=True)
class Registrar:
    """Who registers. `is_from_here`: a file of this machine, or a program on it that asks by loopback."""

    caller: Caller
    is_from_here: bool
    is_plain: bool = False  # by plain HTTP from elsewhere, where anybody on the network can read a token

    def bound(self, checks: Iterable[Check], services: Iterable[Service], state: State) -> list[Check]:
        """The checks with what binds them: one from elsewhere reaches its own addresses alone, and an alias
        looks by the rights of its token. `services` are registered with them.

        Nothing is bound until all servers know of it: the others could not apply the command.
        """
        if not all_servers_know(state, REACH_LEVEL):
            return list(checks)
        known = {(row.node, row.id): row for row in services}
        return [self._bound(row, known, state) for row in checks]

    def _bound(self, check: Check, known: Mapping[tuple[str, str], Service], state: State) -> Check:
        def service(service_id: str) -> Service | None:
            key = check.node, service_id
            return known.get(key) or state[SERVICES].get(key)

        own, followed = service(check.service_id), service(check.definition.alias_service)
        is_here = check.definition.alias_node in ("", check.node)
        follows_itself = own and followed and is_here and followed.name in names_of(own)
        return replace(
            check,
            from_elsewhere=not self.is_from_here and _connects(check),
            registered_by="" if follows_itself or not _is_alias(check) else self.caller.accessor_id,
        )


def _connects(check: Check) -> bool:
    it = check.definition
    return any((it.http, it.tcp, it.udp, it.grpc, it.h2ping))


def _is_alias(check: Check) -> bool:
    return bool(check.definition.alias_service or check.definition.alias_node)
