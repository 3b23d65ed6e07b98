"""Finds the catalog index at which a caller's access to a service was last restricted ("narrowed"). Sans-IO.

A proxy whose configuration is older may not enforce today's access rules.

The catalog keeps no old rules. So any change of a condition that a caller must meet counts as narrowing.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ..catalog.state import State
from ..catalog.tables.config_entries import watch_config_entry, watch_config_kind
from ..catalog.tables.intentions import (
    INTENTION_DEFAULTS,
    WILDCARD,
    watch_intention_destination,
    watch_intention_source,
)
from ..catalog.tables.last_restore import LAST_RESTORE
from ..config_entries.mesh_wide import JwtProvider
from ..config_entries.service_defaults import ServiceDefaults
from ..intentions.groups import WATCH_GROUPS
from ..intentions.match import WATCH_DEFAULTS, action_for
from .guards import all_authorizers, defaults_of
from .inbound import required_jwt_providers


class Narrowing(NamedTuple):
    """`at_index` is when a caller's access may last have narrowed, or 0 if it may do everything."""

    at_index: int
    is_denied: bool


def rules_index(state: State, service: str) -> int:
    """Returns the index of the last change that may concern any caller's access to the service."""
    keys = (
        *map(watch_intention_destination, (service, WILDCARD)),
        watch_config_entry(ServiceDefaults.KIND, service),
        watch_config_kind(JwtProvider.KIND),
        WATCH_DEFAULTS,
        WATCH_GROUPS,
    )
    return max(map(state.index_of, keys))


def last_narrowing(state: State, caller: str, service: str, *, default_allow: bool) -> Narrowing:
    newest = rules_index(state, service)
    if action_for(state, caller, service, default_allow)[0] == "deny":
        return Narrowing(newest, is_denied=True)
    indexes = list(_condition_indexes(state, caller, service, default_allow))
    if indexes and (restore := state[LAST_RESTORE]):
        indexes.append(restore.index)
    # A restored row may bear an index of another log.
    return Narrowing(min(newest, max(indexes, default=0)), is_denied=False)


def _condition_indexes(state: State, caller: str, service: str, default_allow: bool) -> Iterator[int]:
    action, row = action_for(state, caller, service, default_allow)
    has_conditions = action == "permissions"
    if row and has_conditions:
        yield row.indexes.modify
        if row.source != caller:  # it may decide only since the caller's own intention was deleted
            keys = watch_intention_source(caller), watch_intention_destination(service)
            yield min(map(state.index_of, keys))
        if row.source_group:
            yield state.index_of(WATCH_GROUPS)
    for destination in (service, WILDCARD):
        if (shared := state[INTENTION_DEFAULTS].get((destination,))) and shared.jwt_json:
            has_conditions = True
            yield shared.indexes.modify
    for name in required_jwt_providers(state, service) if has_conditions else ():
        yield state.index_of(watch_config_entry(JwtProvider.KIND, name))
    if any(all_authorizers(defaults_of(state, service))):
        yield state.index_of(watch_config_entry(ServiceDefaults.KIND, service))
