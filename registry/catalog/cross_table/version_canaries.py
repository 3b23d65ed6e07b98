"""Checks that a canary of a version can start."""

from dataclasses import replace
from functools import partial

from ...config_entries.canary import PROMOTED, VERSION_KEY, ServiceCanary
from ...config_entries.errors import InvalidEntry
from ...config_entries.routing import ServiceResolver
from ...discovery_chain.compile import TCP, compile_chain
from ...discovery_chain.version_targets import default_leg
from ..health import read_connect_nodes
from ..render import entry_filter
from ..state import State
from ..tables.config_entries import get_config
from ..versions import versions_in_mesh


def check_version_start(
    state: State, canary: ServiceCanary, last: ServiceCanary | None, resolver: ServiceResolver | None
) -> None:
    """Raises InvalidEntry if the canary could get no calls, or has all. It replaces `last`."""
    name = canary.name
    running = set(versions_in_mesh(state, name).values())
    if not running:
        raise InvalidEntry("Name", f"{name!r} has no instance in the mesh, so no version to compare with")
    has_won = last is not None and last.state.phase == PROMOTED and last.version == canary.version
    if running == {canary.version} or (has_won and last and running - {*last.losers} == {canary.version}):
        raise InvalidEntry("Version", f"{canary.version} has all calls of {name!r} already")
    _check_routes(state, canary, resolver)
    if resolver and resolver.default_subset and not _may_join_default_subset(state, canary, resolver):
        raise InvalidEntry(
            "Version",
            f"the DefaultSubset {resolver.default_subset!r} of {name!r} excludes {canary.version}: remove "
            "DefaultSubset from its service-resolver, or the entry, with "
            f"`weft config delete service-resolver {name}`",
        )


def _check_routes(state: State, canary: ServiceCanary, resolver: ServiceResolver | None) -> None:
    name = canary.name
    chain = compile_chain(name, state.datacenter, partial(get_config, state), with_canaries=False)
    if chain.protocol == TCP:
        raise InvalidEntry("Name", f"the protocol of {name!r} is tcp, which has no calls to divide and judge")
    if f"resolver:{default_leg(name, state.datacenter, resolver).id}" not in chain.nodes:
        raise InvalidEntry(
            "Name",
            f"all calls of {name!r} go to named subsets or other services, so none could reach "
            f"{canary.version}: delete its service-splitter or its Redirect",
        )


def _may_join_default_subset(state: State, canary: ServiceCanary, resolver: ServiceResolver) -> bool:
    """Whether any of today's instances would be in the default subset once it has the new version."""
    matches = entry_filter(state, resolver.subsets[resolver.default_subset].filter)
    return any(
        matches(entry._replace(service=replace(entry.service, meta=meta)))
        for entry in read_connect_nodes(state, canary.name).rows
        for meta in [{**entry.service.meta, VERSION_KEY: canary.version}]
    )
