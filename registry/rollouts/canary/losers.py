"""Decides for how long a version that a canary has rolled back or replaced (a "loser") is kept from calls."""

from collections.abc import Collection, Mapping

from ...catalog.versions import InstanceId

MEMORY_S = 900  # longer than a machine takes to reboot, or a deploy to land
RESTART_S = 10  # an instance that has crashed may be back in this time


class Losers:
    """One leader's memory of who has lost. Times are monotonic seconds.

    A version loses for as long as it has an instance. An instance that comes back, as after a reboot, loses
    again. So does any instance of the `rejected` version, until a deploy has replaced those that it had.
    All is forgotten once no loser has run beside another version for MEMORY_S.

    `is_awaited` says that the deploy of the rejected version had not landed yet.
    """

    def __init__(self, now_s: float, rejected: str = "", *, is_awaited: bool = False) -> None:
        self._instances: dict[InstanceId, str] = {}
        self._rejected = {rejected} - {""}
        self._mixed_at_s = now_s
        self._expected_until_s = now_s + (MEMORY_S if is_awaited else RESTART_S)

    def __bool__(self) -> bool:
        return bool(self._instances or self._rejected)

    def remaining(
        self, stored: Collection[str], running: Mapping[InstanceId, str], now_s: float
    ) -> tuple[str, ...]:
        """Returns the versions that still lose. `stored` are those that the canary's entry lists."""
        known = self._instances
        self._instances = {key: lost for key, lost in known.items() if running.get(key, lost) == lost}
        lost = self._rejected.union(stored)
        self._instances |= {key: version for key, version in running.items() if version in lost}
        self._rejected -= {*known.values()} - {*self._instances.values()}
        losing = {version for key, version in self._instances.items() if key in running}
        if losing and not losing.issuperset(running.values()):
            self._mixed_at_s = now_s
        if now_s - self._mixed_at_s > MEMORY_S:
            self._instances = {}
            self._rejected = set()
            return ()
        if losing & self._rejected:
            self._expected_until_s = now_s + RESTART_S
        return tuple(sorted(losing | self._rejected if now_s < self._expected_until_s else losing))
