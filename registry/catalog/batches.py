"""Splits the services and checks of one node into batches that each fit one command."""

from collections.abc import Iterable, Iterator

from .limits import CHECKS_PER_COMMAND_MAX, SERVICES_PER_COMMAND_MAX
from .tables.checks import Check
from .tables.services import Service
from .tags import TAGS_BYTES_MAX, json_bytes


def batches(
    services: Iterable[Service], checks: Iterable[Check]
) -> Iterator[tuple[list[Service], list[Check]]]:
    """Yields the services and checks in one or more batches. A service shares a batch with its checks,
    because without them it would briefly count as healthy."""
    of: dict[str, list[Check]] = {}
    for check in checks:
        of.setdefault(check.service_id, []).append(check)
    groups = [([row], of.pop(row.id, [])) for row in services]
    groups += [([], rest) for rest in of.values()]
    some: list[Service] = []
    theirs: list[Check] = []
    tag_bytes = 0
    for owner, own in groups:
        more = sum(json_bytes(row.tags) for row in owner)
        is_full = len(some) == SERVICES_PER_COMMAND_MAX or (some and tag_bytes + more > TAGS_BYTES_MAX)
        if is_full or len(theirs) + len(own) > CHECKS_PER_COMMAND_MAX:
            yield some, theirs
            some, theirs, tag_bytes = [], [], 0
        some += owner
        tag_bytes += more
        for check in own:
            if len(theirs) == CHECKS_PER_COMMAND_MAX:
                yield some, theirs
                some, theirs = [], []
            theirs.append(check)
    yield some, theirs
