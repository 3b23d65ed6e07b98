"""Runs a clustered program twice on three machines: in the mesh, and directly. Each fault hits both."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tests.proving.scene import Allowance, Client, Scene, Step

MESH, DIRECT = WAYS = "mesh", "direct"
DOWN_S, FROZEN_S = 10, 30


@dataclass
class Twins:
    """A member's units are named `PROGRAM-WAY`. Faults hit the first program, which listens on `ports`."""

    scene: Scene
    programs: tuple[str, ...]
    ports: dict[str, int]
    leader: Callable  # (mesh, way) -> host; fails unless the cluster is whole
    client: Callable  # (way, log)

    def declare(self) -> None:
        name = self.scene.name
        for way in WAYS:
            twin = f"{name}-{DIRECT}" if way == MESH else ""
            self.scene.clients[Client(name, f"{name}-{way}", steady=True, twin=twin)] = partial(
                self.client, way
            )
        faults = {
            "starts-cold": self._start_cold,
            **{f"stops-{at}": partial(self._stop, at - 1) for at in (1, 2, 3)},
            "is-killed": self._kill,
            "freezes": self._freeze,
        }
        allowance = Allowance((name,), until_whole=True)
        self.scene.steps += (
            Step(f"{name}-{key}", partial(self._both, it), allowance) for key, it in faults.items()
        )

    def whole(self, mesh, way):
        return mesh.until(lambda: self.leader(mesh, way), f"{self.scene.name}-{way} is whole")

    def _both(self, fault, mesh):
        from tests.proving.booted_mesh import each

        each(lambda way: (fault(mesh, way), self.whole(mesh, way)), WAYS)

    def _units(self, way):
        return " ".join(f"{it}-{way}" for it in self.programs)

    def _start_cold(self, mesh, way):
        from tests.proving.booted_mesh import each

        hosts, began = list(map(mesh.machine, self.scene.machines)), time.monotonic()
        each(lambda it: it.run(f"systemctl stop {self._units(way)}"), hosts)
        time.sleep(max(0, began + DOWN_S - time.monotonic()))
        each(lambda it: it.run(f"systemctl start {self._units(way)}"), hosts)

    def _stop(self, rank, mesh, way):
        """The leader has rank 0. The twins may have theirs on different machines."""
        leader = self.whole(mesh, way)
        host = sorted(map(mesh.machine, self.scene.machines), key=lambda it: it is not leader)[rank]
        began = time.monotonic()
        host.run(f"systemctl stop {self._units(way)}")
        mesh.tell(f"{way}: the stop took {time.monotonic() - began:.1f} s")
        time.sleep(DOWN_S)
        host.run(f"systemctl start {self._units(way)}")

    def _kill(self, mesh, way):
        host = self.whole(mesh, way)
        host.run(f"kill -KILL {mesh.listener_pid(host, self.ports[way])}")
        time.sleep(DOWN_S)

    def _freeze(self, mesh, way):
        host = self.whole(mesh, way)
        pid = mesh.listener_pid(host, self.ports[way])
        host.run(f"kill -STOP {pid}")
        time.sleep(FROZEN_S)
        host.run(f"kill -CONT {pid}")
