"""Decides for how long the versions that have lost a canary are kept from calls."""

from collections.abc import Collection, Mapping

from ...catalog.versions import InstanceId

MEMORY_S = 900  # longer than a machine takes to reboot


class Losers:
    """One leader's memory of the instances that have lost. Times are monotonic seconds.

    A version loses for as long as it has an instance. One that comes back, as after a reboot, loses again.
    All is forgotten once no loser has run beside another version for MEMORY_S.
    """

    def __init__(self, now_s: float) -> None:
        self._instances: dict[InstanceId, str] = {}
        self._mixed_at_s = now_s

    def __bool__(self) -> bool:
        return bool(self._instances)

    def remaining(
        self, stored: Collection[str], running: Mapping[InstanceId, str], now_s: float
    ) -> tuple[str, ...]:
        """Returns the versions that still lose. `stored` are those that the canary's entry lists."""
        kept = {key: lost for key, lost in self._instances.items() if running.get(key, lost) == lost}
        self._instances = kept | {key: version for key, version in running.items() if version in stored}
        losing = {version for key, version in self._instances.items() if key in running}
        if losing and not losing.issuperset(running.values()):
            self._mixed_at_s = now_s
        if now_s - self._mixed_at_s > MEMORY_S:
            self._instances = {}
            return ()
        return tuple(sorted(losing))
