"""Instances on machines that can die, and whose agents the registry can lose."""

from dataclasses import replace

from sidecar.proxy.dial import SERVER_NAME
from tests.support.control_plane.changes import entry
from tests.support.data_plane.cross_cluster_proxies import Relay


class Machine(Relay):
    """The network in front of one instance's sidecar."""

    dials = 0

    def _accept(self, reader, writer):
        self.dials += 1
        super()._accept(reader, writer)

    def die(self, how):
        self.flowing.clear() if how == "silently" else self.kill()


class Fleet:
    """Gives each instance a machine, and the callers the registry's verdict on it."""

    def __init__(self, mesh):
        self.mesh, self.machines, self._verdicts = mesh, {}, {}
        compiled = mesh._snapshot
        mesh._snapshot = lambda name: self._edit(compiled(name))

    async def start(self, names, **resolver):
        self.apps = await self.mesh.instances(names)
        await self.place(names, **resolver)

    async def place(self, names, **resolver):
        """Gives machines to instances that run already."""
        for name in names:
            port = self.mesh.engines[name].snapshot.inbound.listen.port
            self.machines[name] = await Machine({SERVER_NAME: port}).start()
            self.mesh.stack.push_async_callback(self.machines[name].close)
        await self.mesh.write(entry("resolver", "api", **resolver))

    async def declare(self, verdict, names):
        self._verdicts |= dict.fromkeys(names, verdict)
        await self.mesh.write()

    def _edit(self, snapshot):
        targets = {
            key: replace(it, instances=tuple(map(self._on_machine, it.instances)))
            for key, it in snapshot.targets.items()
        }
        return replace(snapshot, targets=targets)

    def _on_machine(self, it):
        verdict, address = self._verdicts.get(it.service_id, "passing"), self.machines[it.service_id].address
        return replace(it, address=address, healthy=verdict == "passing", is_unknown=verdict == "unknown")
