"""Picks the instance for a call whose application has dialled one instance's address (a "pin"). Sans-IO.

Routes, splits and fail-overs pick a target first, as for any call. Then the pin picks within that target.
"""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from weft.protocol.instance_states import Rank, State

from ..config.traffic import Target
from .selection import Host

REMEMBERED_MAX = 4096  # likenesses that a subset has had


class Pin(NamedTuple):
    """The row that a connection was made to."""

    service: str  # `orders` or `orders@west`
    instance_key: str
    likeness: int


class PinPicker[H: Host]:
    """Knows the likenesses of one target's instances. `hosts` has the instances, by key."""

    def __init__(self, hosts: Mapping[str, H]) -> None:
        self._hosts = hosts
        self._service = ""
        self._is_subset = False
        self._has_stand_ins = False
        self._keys: dict[int, list[str]] = {}  # by likeness
        self._filter_digest = 0
        self._remembered: set[int] = set()

    def configure(self, target: Target) -> None:
        self._service = target.destination
        self._is_subset = bool(target.subset)
        self._has_stand_ins = target.has_stand_ins
        self._keys = {}
        for instance in target.instances:
            for likeness in instance.likenesses:
                self._keys.setdefault(likeness, []).append(instance.key)
        if target.filter_digest != self._filter_digest or len(self._remembered) > REMEMBERED_MAX:
            self._remembered.clear()
        self._filter_digest = target.filter_digest
        if target.filter_digest:
            self._remembered.update(self._keys)

    def is_home_of(self, pin: Pin) -> bool:
        """Whether the row belongs to this target, even if its instance has gone.

        If not, an operator has sent the call here, and any instance may take it.
        """
        if pin.instance_key in self._hosts:
            return True
        return pin.service == self._service and (not self._is_subset or pin.likeness in self._remembered)

    def pick(
        self, pin: Pin, is_home: bool, tried: Collection[object], balance: Callable[[list[H]], H]
    ) -> H | None:
        """Returns the row's instance if it is well, or else a well one that may stand in for it."""
        own = self._hosts.get(pin.instance_key)
        if own is not None and _is_well(own) and own not in tried:
            return own
        if is_home and not self._has_stand_ins:
            return None
        alike = (self._hosts[key] for key in self._keys.get(pin.likeness, ()))
        untried = [host for host in alike if _is_well(host) and host not in tried]
        return balance(untried) if untried else None

    def last_resort(self, instance_key: str) -> H | None:
        """Returns the instance whatever its health, since the caller would have dialled it.

        An instance that may be on a dead machine must answer first, or else the call would hang there.
        """
        own = self._hosts.get(instance_key)
        if own is None or not own.health.is_reachable or own.health.state is State.UNKNOWN:
            return None
        return own


def _is_well(host: Host) -> bool:
    return host.health.rank is Rank.PREFERRED and not host.is_app_down
