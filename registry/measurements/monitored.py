"""Finds the services whose measurements drive decisions: canaries, stop conditions and watched changes."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ..catalog.cross_table.canaries import splitter_and_resolver
from ..catalog.health import ServiceEntry
from ..catalog.state import State
from ..catalog.tables.change_watches import RUNNING_WATCHES
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.experiments import EXPERIMENTS
from ..config_entries.canary import ServiceCanary
from ..config_entries.canary_splitter import stable_split
from ..config_entries.routing import Subset
from ..config_entries.stop_conditions import parse
from ..discovery_chain.chain import TargetRef
from ..discovery_chain.version_targets import default_leg, divide
from ..mesh.endpoints import subset_filter

FAST_REPORTING_MAX = 50  # a watch of more services leaves the report interval as it is, to spare the servers


@dataclass(frozen=True, slots=True)
class Version:
    """The new or the old version of a canary: a subset of a service, and its target id."""

    service: str
    subset: Subset | None  # None if the resolver lacks it
    target: str

    def matches(self, state: State, entry: ServiceEntry) -> bool:
        return self.subset is not None and subset_filter(state, self.subset)(entry)


@dataclass(frozen=True, slots=True)
class Monitored:
    """The services whose measurements decide on a canary, an experiment or a config change's rollback.

    `versions` maps a service to its canary versions, the new one first. `targets` holds their target ids.
    `watched` holds the services that stop conditions refer to, and `guarded` those that a watched change
    touches. Sidecars report calls to the `fast_reporting` services every second.
    """

    versions: Mapping[str, Sequence[Version]]
    targets: frozenset[str]
    watched: frozenset[str]
    guarded: frozenset[str]
    fast_reporting: frozenset[str]


def find_monitored(state: State) -> Monitored:
    """Returns the services and versions that canaries and experiments monitor. The result depends only on the
    config entries, the experiments, the watches and the datacenter."""
    entries = (row.entry for row in state[CONFIG_ENTRIES].prefix((ServiceCanary.KIND,)))
    canaries = [entry for entry in entries if isinstance(entry, ServiceCanary) and entry.is_active]
    pairs = [canary_versions(state, canary) for canary in canaries]
    versions: dict[str, list[Version]] = {}
    for version in (*(new for new, _ in pairs), *(old for _, old in pairs)):
        if version.subset is not None:
            versions.setdefault(version.service, []).append(version)
    running = (row for row in state[EXPERIMENTS].values() if row.runs)
    watched = {parse(text, "StopIf").watched_service(row.service) for row in running for text in row.stop_if}
    watched |= {
        condition.watched_service(canary.name) for canary in canaries for condition in canary.conditions
    }
    targets = frozenset(version.target for of_service in versions.values() for version in of_service)
    guarded = [watch.services for watch in state[RUNNING_WATCHES].values()]
    hurried = frozenset(versions).union(
        *(services for services in guarded if len(services) <= FAST_REPORTING_MAX)
    )
    return Monitored(versions, targets, frozenset(watched), frozenset().union(*guarded), hurried)


def canary_versions(state: State, canary: ServiceCanary) -> tuple[Version, Version]:
    """Returns (new version, old version)."""
    splitter, resolver = splitter_and_resolver(state, canary.name)
    if canary.version:
        stable, candidate, _ = divide(canary, default_leg(canary.name, state.datacenter, resolver), resolver)
        return (
            Version(canary.name, candidate.versions, candidate.leg.id),
            Version(canary.name, stable.versions, stable.leg.id),
        )
    old = stable_split(canary, splitter)
    new = _version(state, canary.name, canary.subset)
    return new, _version(state, old.service or canary.name, old.subset)


def _version(state: State, service: str, name: str) -> Version:
    _, resolver = splitter_and_resolver(state, service)
    name = name or (resolver.default_subset if resolver else "")
    subset = (resolver.subsets.get(name) if resolver else None) if name else Subset()
    datacenter = state.datacenter
    return Version(service, subset, TargetRef(service, name, datacenter).id)
