"""Divides a route's target by the version of its instances, while a canary release of a version steers calls.

The *stable* target takes the original's place. The *new* one gets the canary's share. The *lost* ones have
the versions that a verdict went against: first the superseded, and then the rejected ones.
"""

import re
import zlib
from typing import NamedTuple

from ..config_entries.canary import ServiceCanary
from ..config_entries.checks import SUBSET
from ..config_entries.routing import ServiceResolver, Subset
from .chain import Side, Target, TargetRef, Versions


class VersionTargets(NamedTuple):
    stable: Target
    new: Target
    lost: list[Target]


def divide(canary: ServiceCanary, leg: TargetRef, resolver: ServiceResolver | None) -> VersionTargets:
    whole = resolver.subsets[leg.subset] if resolver and leg.subset else Subset()

    def target(side: Side, name: str, versions: tuple[str, ...], *, excludes: bool = False) -> Target:
        subset = Versions(
            filter=whole.filter, only_passing=whole.only_passing, versions=versions, excludes=excludes
        )
        return Target(leg._replace(subset=name), resolver, subset, side)

    def free_name(word: str) -> str:
        return _subset_name(f"{leg.subset}-{word}" if leg.subset else word, resolver)

    withheld = tuple(sorted((canary.version, *canary.losers))) if canary.is_active else canary.losers
    rejected = tuple(version for version in canary.losers if version in canary.state.rejected)
    lost = {
        "superseded": tuple(version for version in canary.losers if version not in rejected),
        "rejected": rejected,
    }
    return VersionTargets(
        # It needs a name, because proxies expect all instances in a target without one.
        target(Side.STABLE, leg.subset or free_name("stable"), withheld, excludes=True),
        target(Side.NEW, free_name(f"canary-{canary.version}"), (canary.version,)),
        [target(Side.LOST, free_name(word), versions) for word, versions in lost.items() if versions],
    )


def default_leg(service: str, datacenter: str, resolver: ServiceResolver | None) -> TargetRef:
    """The target of the calls for which no route names a subset."""
    return TargetRef(service, resolver.default_subset if resolver else "", datacenter)


def _subset_name(text: str, resolver: ServiceResolver | None) -> str:
    """Peers and TLS take only a DNS label. It must not be one of the user's own."""
    name = re.sub(r"[^a-z0-9]", "-", text.lower())
    is_free = SUBSET.fullmatch(name) and not (resolver and name in resolver.subsets)
    return name if is_free else f"{name[:54]}-{zlib.crc32(text.encode()):08x}"
