"""A caller's engine with two versions of a service behind it."""

import dataclasses

from sidecar.config.snapshot import Route, Upstream
from sidecar.config.traffic import Protocol
from sidecar.proxy.engine import Engine
from tests.support.data_plane.proxy_engines import LOOPBACK, EngineMesh, outbound_port, target_id
from tests.support.data_plane.scripted import Calls, Peer, serves
from tests.support.protocols.wire import Wire, dial

V1, V2 = target_id("orders", "v1"), target_id("orders", "v2")


class Versions:
    """web's engine, with subsets v1 and v2 of orders behind it."""

    def __init__(self, mesh: EngineMesh) -> None:
        self.mesh = mesh
        self.v1 = Peer(mesh, serves("v1"))
        self.v2 = Peer(mesh, serves("v2"))
        self.wires: list[Wire] = []

    async def start(self) -> Versions:
        await self.v1.start()
        await self.v2.start()
        return self

    async def calls(self, *routes: Route, protocol: Protocol = Protocol.HTTP2) -> Calls:
        """A caller of an engine with these routes."""
        self.engine: Engine = await self.mesh.engine(
            dataclasses.replace(
                self.mesh.snapshot("web"),
                upstreams={"orders": Upstream("orders", LOOPBACK, routes, V1, protocol)},
                targets={
                    target.id: target
                    for target in (
                        self.mesh.target("orders", [self.v1.port], "v1"),
                        self.mesh.target("orders", [self.v2.port], "v2"),
                    )
                },
            )
        )
        self.wires.append(await dial(outbound_port(self.engine)))
        return Calls(self.wires[-1])

    def close(self) -> None:
        for wire in self.wires:
            wire.close()
        self.v1.close()
        self.v2.close()
