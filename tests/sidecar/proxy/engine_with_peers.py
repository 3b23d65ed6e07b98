"""The engine of `web` with scripted peers behind it."""

import dataclasses
from collections.abc import AsyncIterator

import pytest

from sidecar.config.traffic import EjectionPolicy, ProbeKind, RetryOn, RetryPolicy
from sidecar.proxy.engine import Engine
from sidecar.proxy.pool import Pool
from tests.support.data_plane.proxy_engines import Destination, EngineMesh, all_to, outbound_port, target_id
from tests.support.data_plane.scripted import Answer, Calls, Peer, answers, serves
from tests.support.protocols.wire import Wire, dial

ORDERS = target_id("orders")
QUICK = RetryPolicy(attempts_max=3, backoff_base_s=0.001, backoff_max_s=0.002)
NEVER_EJECT = EjectionPolicy(consecutive_failures=10_000)


def on(*words: RetryOn, **settings: object) -> RetryPolicy:
    return dataclasses.replace(QUICK, on=frozenset(words), **settings)  # type: ignore[arg-type]


class EngineWithPeers:
    """web's engine and peers behind it."""

    def __init__(self, mesh: EngineMesh) -> None:
        self.mesh = mesh
        self.peers: list[Peer] = []
        self._all_peers: list[Peer] = []
        self.wires: list[Wire] = []

    async def calls(
        self,
        *behaviours: Answer,
        retry: RetryPolicy | None = None,
        timeout_s: float = 0.0,
        idle_s: float = 0.0,
        **target: object,
    ) -> Calls:
        self.peers = [await Peer(self.mesh, behaviour).start() for behaviour in behaviours]
        self._all_peers += self.peers
        settings = {"ejection": NEVER_EJECT, **target}
        destination = self.mesh.upstream("orders", [peer.port for peer in self.peers], **settings)
        self.destination = Destination(
            dataclasses.replace(
                destination.upstream,
                routes=(all_to(destination.target, retry=retry, timeout_s=timeout_s, idle_s=idle_s),),
            ),
            destination.target,
        )
        self.engine: Engine = await self.mesh.engine(self.mesh.snapshot("web", upstreams=[self.destination]))
        self.wires.append(await dial(outbound_port(self.engine)))
        return Calls(self.wires[-1])

    @property
    def pool(self) -> Pool:
        return self.engine.pools[ORDERS]

    @property
    def states(self) -> list[str]:
        return [it["state"] for it in self.pool.status()["instances"]]

    def check_nothing_left(self) -> None:
        """No bytes held, no retry or request counted as under way."""
        manager = self.engine.outbound["orders"]
        assert self.engine.outbox.buffered == 0
        assert all(route.budget.running == 0 for route in manager._routes)
        assert self.pool.requests == 0 and self.pool.series.pending == 0
        assert all(series.active == 0 for series in self.engine.telemetry.all_series.values())
        assert all(endpoint.active == 0 for endpoint in self.pool.endpoints.values())

    def close(self) -> None:
        for wire in self.wires:
            wire.close()
        for peer in {*self._all_peers, *self.peers}:
            peer.close()


@pytest.fixture
async def world(mesh: EngineMesh) -> AsyncIterator[EngineWithPeers]:
    running = EngineWithPeers(mesh)
    yield running
    running.close()


def health(healthy: list[bool], kind: ProbeKind, number: int) -> Answer:
    """Serves requests with its number, and questions by `healthy[0]`."""

    def answer(wire: Wire, sid: int) -> None:
        path = wire.heard(sid).blocks[0][":path"]
        if path == "/health":
            answers(204 if healthy[0] else 503)(wire, sid)
        elif path == "/grpc.health.v1.Health/Check":
            assert wire.heard(sid).data == b"\0\0\0\0\x03\x0a\x01s"
            wire.headers(sid, ((":status", "200"), ("content-type", "application/grpc")))
            wire.data(sid, b"\0\0\0\0\x02\x08" + (b"\x01" if healthy[0] else b"\x02"))
            wire.headers(sid, (("grpc-status", "0"),), end=True)
        else:
            serves(str(number))(wire, sid)

    return answer
