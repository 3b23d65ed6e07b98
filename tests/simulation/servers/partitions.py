"""The partitions in force, which the simulated network gets as pairs of machines."""

from collections.abc import Sequence
from dataclasses import dataclass

from ..system.kernel import Machine
from ..system.network import NETWORK


@dataclass(frozen=True, eq=False)
class Partition:
    inside: Sequence[Machine]
    outside: Sequence[Machine]


class Partitions:
    def __init__(self, machines: Sequence[Machine]) -> None:
        """Call `update` whenever `machines` has grown."""
        self._machines = machines
        self._in_force: list[Partition] = []

    def cut_off(self, inside: Sequence[Machine], outside: Sequence[Machine] = ()) -> Partition:
        """Without `outside`, they lose all other machines, also those that are added later."""
        partition = Partition(inside, outside or self._machines)
        self._in_force.append(partition)
        self.update()
        return partition

    def reconnect(self, partition: Partition) -> None:
        self._in_force.remove(partition)
        self.update()

    def update(self) -> None:
        NETWORK.cuts.clear()
        for partition in self._in_force:
            for far in partition.outside:
                if far not in partition.inside:
                    for near in partition.inside:
                        NETWORK.cuts += [(near, far), (far, near)]
