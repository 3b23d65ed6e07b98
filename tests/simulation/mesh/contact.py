"""Which machines reach the servers, judged by the faults alone. Many promises depend on that."""

import math
from typing import TYPE_CHECKING

from ..system.kernel import KERNEL
from ..system.network import NETWORK
from .hosts import Host

if TYPE_CHECKING:
    from .cluster import Cluster
    from .world import World

LOOK_S = 0.25
RECONNECT_S = 25.0  # for an election, and the manual's 15 s


class Contact:
    def __init__(self, world: World) -> None:
        self._world = world
        self._troubled_at: dict[Host, float] = {}
        self._cut_off_at: dict[Host, float] = {}
        self._programs: dict[Host, list[object]] = {}

    def is_steady(self, host: Host, since: float = math.inf) -> bool:
        """Whether it has reached sound servers for so long that it hears of each change at once."""
        self._look()
        return self._troubled_at.get(host, KERNEL.now) < min(since, KERNEL.now) - RECONNECT_S

    def cut_off_s(self, host: Host) -> float:
        """For how long no packet of it has reached another machine's server."""
        return KERNEL.now - self._cut_off_at.get(host, KERNEL.now)

    def on_healed(self) -> None:
        self._look()
        self._troubled_at = dict.fromkeys(self._troubled_at, -RECONNECT_S)

    def keep_looking(self) -> None:
        KERNEL.after(LOOK_S, self.keep_looking)
        self._look()

    def _look(self) -> None:
        for cluster in self._world.clusters:
            self._look_at(cluster)

    def _look_at(self, cluster: Cluster) -> None:
        servers = [unit.host for unit in cluster.servers]
        for host in (unit.host for unit in cluster.nodes):
            others = [it for it in servers if it is not host]
            if others and all((host, it) in NETWORK.cuts for it in others):
                self._cut_off_at.setdefault(host, KERNEL.now)
            else:
                self._cut_off_at.pop(host, None)
        majority = [unit for unit in cluster.servers if unit.host not in self._cut_off_at]
        is_serving = 2 * len(majority) > len(servers) and all(
            unit.is_running and _is_sound(unit.host) and _connects(unit.host, other.host)
            for unit in majority
            for other in majority
        )
        for unit in cluster.nodes:
            host, programs = unit.host, [it.process for it in (unit, *majority)]
            is_well = is_serving and unit.is_running and _is_sound(host)
            is_well = is_well and all(_connects(host, it.host) for it in majority)
            if not is_well or programs != self._programs.get(host):
                self._troubled_at[host] = KERNEL.now
            self._programs[host] = programs


def _is_sound(host: Host) -> bool:
    has_bad_disk = host.is_disk_hung or host.is_disk_full or host.is_disk_read_only
    if has_bad_disk or host.clock_error_s or NETWORK.delays_s.get(host):
        return False
    return not any(it.is_frozen or it.has_no_descriptors for it in host.boot.processes)


def _connects(one: Host, other: Host) -> bool:
    return bool(one.boot and other.boot) and NETWORK.connects(one.boot, other.boot)
