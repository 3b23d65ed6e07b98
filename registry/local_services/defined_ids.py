"""The ids of the services and checks that were registered from definition files. Sans-IO."""

from collections.abc import Iterable, Set
from typing import Literal, NamedTuple

from .definition_files import Definitions, with_sidecar

Kind = Literal["service", "check"]


class Key(NamedTuple):
    kind: Kind
    id: str


class Ids(NamedTuple):
    """The names of the fields are the keys of the saved file."""

    services: frozenset[str] = frozenset()  # with their sidecars
    checks: frozenset[str] = frozenset()
    sidecar_checks: frozenset[str] = frozenset()
    service_checks: frozenset[str] = frozenset()  # those of `checks` that stand inside a service's block

    @property
    def all_checks(self) -> frozenset[str]:
        return self.checks | self.sidecar_checks

    @property
    def keys(self) -> set[Key]:
        return keys_of(self.services, self.all_checks)

    def has(self, key: Key) -> bool:
        if key.kind == "service":
            return key.id in self.services
        return key.id in self.checks or key.id in self.sidecar_checks

    def is_nested(self, check_id: str) -> bool:
        """Whether the check is a part of a service's definition, and no definition of its own."""
        return check_id in self.service_checks or check_id in self.sidecar_checks

    def updated(self, newer: Ids) -> Ids:
        """Returns the ids of both. A check that both have stands where `newer` has it."""
        older = self.without(newer.keys)
        return Ids(*(old | new for old, new in zip(older, newer, strict=True)))

    def without(self, keys: Set[Key]) -> Ids:
        checks = ids_of("check", keys)
        return Ids(
            self.services.difference(ids_of("service", keys)),
            self.checks.difference(checks),
            self.sidecar_checks.difference(checks),
            self.service_checks.difference(checks),
        )


def keys_of(service_ids: Iterable[str], check_ids: Iterable[str]) -> set[Key]:
    return {Key("service", name) for name in service_ids} | {Key("check", name) for name in check_ids}


def ids_of(kind: Kind, keys: Iterable[Key]) -> list[str]:
    return sorted(key.id for key in keys if key.kind == kind)


def collect_ids(defined: Definitions) -> Ids:
    specs = [spec for service in defined.services for spec in with_sidecar(service.spec)]
    services = frozenset(spec.service.id for spec in specs)
    of_services = frozenset(row.id for service in defined.services for row in service.spec.checks)
    checks = of_services | {spec.id or spec.name for spec in defined.checks}
    of_sidecars = frozenset(row.id for spec in specs for row in spec.checks) - checks
    return Ids(services, checks, of_sidecars, of_services)


def check_owners(defined: Definitions) -> dict[str, str]:
    """Returns the id of each defined check's service, which is "" for a check of the node."""
    nested = {row.id: row.service_id for service in defined.services for row in service.spec.checks}
    return nested | {spec.id or spec.name: spec.service_id for spec in defined.checks}
