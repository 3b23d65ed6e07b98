"""Collects the problems in the configuration that a proxy was sent, and removes or repairs the bad parts."""

from collections.abc import Callable
from typing import Any

from weft.pb.mesh.v1 import mesh_pb2 as pb

from .values import Unusable

LEFT_OUT = "left out"
LAST_GOOD = "the last good version stays"
DENIES = "denies"
REPAIRED = "*"  # the version suffix of a repaired resource, so that no server mistakes it for the original


class Report:
    """Collects problems. Each line says what is bad in the configuration, and what the proxy does instead."""

    def __init__(self) -> None:
        self.problems: list[str] = []

    def add(self, where: str, why: str, outcome: str) -> None:
        self.problems.append(f"{where}: {why} ({outcome})")

    def validate(self, where: str, outcome: str, check: Callable[..., None], *values: Any) -> bool:
        if why := validation_error(check, *values):
            self.add(where, why, outcome)
        return not why

    def drop_invalid(
        self, where: str, items: Any, check: Callable[[Any], None], maximum: int | None = None
    ) -> None:
        if bad := [(at, why) for at, item in enumerate(items) if (why := validation_error(check, item))]:
            more = f", with {len(bad) - 1} more" if len(bad) > 1 else ""
            self.add(where, bad[0][1], LEFT_OUT + more)
            for at, _ in reversed(bad):
                del items[at]
        if maximum is not None and len(items) > maximum:
            self.add(where, f"has {len(items)} items, the limit is {maximum}", f"the rest is {LEFT_OUT}")
            del items[maximum:]

    def repair(self, resource: pb.Resource, fix: Callable[[pb.Resource], None]) -> pb.Resource:
        """Returns a repaired copy, or `resource` itself if the callback reports no problem."""
        before = len(self.problems)
        copy = pb.Resource()
        copy.CopyFrom(resource)
        fix(copy)
        copy.version = resource.version + REPAIRED
        return resource if len(self.problems) == before else copy


def validation_error(check: Callable[..., None], *values: Any) -> str:
    try:
        check(*values)
    except Unusable as error:
        return str(error)
    return ""
