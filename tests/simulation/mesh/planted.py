"""Faults that Weft once had. `--plant NAME` puts one back, to show that the simulator finds it unaided."""

from collections.abc import Callable

PLANTED: dict[str, Callable[[], None]] = {}


def planted(revert: Callable[[], None]) -> None:
    PLANTED[revert.__name__.replace("_", "-")] = revert


def plant(name: str) -> None:
    PLANTED[name]()
