"""Engines of two clusters in this process, with gateways between them that a test can kill or silence."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace

from sidecar.config.traffic import Address, Gateway, PeerDomain, Target, Upstream
from sidecar.control_plane.identity import TlsContexts, tls_contexts
from sidecar.proxy.client_hello import server_name
from tests.support.data_plane.proxy_engines import LOOPBACK, Destination, EngineMesh, all_to, outbound_port
from tests.support.data_plane.scripted import Answer, Calls, Peer, serves, status_of
from tests.support.protocols.wire import dial
from weft.kernel.aio import Tasks
from weft.protocol.peers import instance_sni, target_sni

WEST = "orders.default.default.external.west"
ANY = target_sni("west.weft", "orders.default.default.dc1")
UNRECOGNIZED_NAME = bytes((21, 3, 3, 0, 2, 2, 112))


class PeeredEngines(EngineMesh):
    """A mesh that trusts `other`."""

    other: PeeredEngines

    def __init__(self, name: str) -> None:
        super().__init__(f"{name}.weft")
        self.name = name

    def tls(
        self, service: str, *, leaf_age_max_s: int = 0, revoked=frozenset(), instance_key: str = ""
    ) -> TlsContexts:
        peers = {self.other.domain.name: PeerDomain(self.other.name, leaf_age_max_s)}
        svid = super().tls(service, instance_key=instance_key).svid
        return tls_contexts(svid, self.bundles, revoked, self.clock, peers)

    @property
    def bundles(self):
        return self.domain.bundle | self.other.domain.bundle

    def snapshot(self, service: str, **settings):
        return replace(super().snapshot(service, **settings), bundles=self.bundles)


class Relay:
    """A mesh gateway. While `flowing` is clear it holds all bytes, as a cut link does."""

    def __init__(self, routes: dict[str, int]) -> None:
        self.routes = routes
        self.dead = False
        self.flowing = asyncio.Event()
        self.flowing.set()
        self.writers: set[asyncio.StreamWriter] = set()
        self._tasks = Tasks()

    async def start(self) -> Relay:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.address = Address("127.0.0.1", self._server.sockets[0].getsockname()[1])
        return self

    def _accept(self, reader, writer) -> None:
        if self.dead:
            writer.transport.abort()
        else:
            self.writers.add(writer)
            self._tasks.spawn(self._route(reader, writer), "route")

    async def _route(self, reader, writer) -> None:
        with contextlib.suppress(OSError):
            hello = await reader.read(65536)
            await self.flowing.wait()
            if hello and (port := self.routes.get(server_name(hello))):
                answers, onward = await asyncio.open_connection("127.0.0.1", port)
                self.writers.add(onward)
                onward.write(hello)
                await asyncio.gather(self._copy(reader, onward), self._copy(answers, writer))
            elif not writer.is_closing():
                writer.write(UNRECOGNIZED_NAME)
        writer.close()

    async def _copy(self, reader, writer) -> None:
        with contextlib.suppress(OSError):
            while (
                (data := await reader.read(65536)) and await self.flowing.wait() and not writer.is_closing()
            ):
                writer.write(data)
        writer.close()

    def kill(self) -> None:
        self.dead = True
        for writer in self.writers:
            writer.transport.abort()

    async def close(self) -> None:
        self.kill()
        await self._tasks.close()
        await _turns()
        self._server.close()


class Border:
    """`web` of east calls `orders`, at home and in west."""

    def __init__(self) -> None:
        self.east, self.west = PeeredEngines("east"), PeeredEngines("west")
        self.east.other, self.west.other = self.west, self.east
        self.routes: dict[str, int] = {}
        self.relays: list[Relay] = []
        self.closing = contextlib.ExitStack()

    async def instances(self, cluster: PeeredEngines, count: int, answer: Answer | None = None) -> list[Peer]:
        peers = [await Peer(cluster, answer or serves(cluster.name)).start() for _ in range(count)]
        for peer in peers:
            self.closing.callback(peer.close)
        return peers

    async def imported(self, ports: Sequence[int], gateways: int = 2, at: int = 0, **settings) -> Target:
        """West's `orders`. `at` is where its instances' own addresses lead in east's network."""
        target = self.west.target("orders", [at or port for port in ports], **settings)
        instances = tuple(replace(it, sni=instance_sni("west.weft", it.key)) for it in target.instances)
        self.routes.update({it.sni: port for it, port in zip(instances, ports, strict=True)})
        self.relays += [await Relay(self.routes).start() for _ in range(gateways)]
        through = tuple(Gateway(it.address) for it in self.relays)
        return replace(target, id=WEST, peer="west", instances=instances, gateways=through, sni=ANY)

    async def call(self, target: Target, *others: Target, **route) -> Calls:
        upstream = Upstream(target.destination, LOOPBACK, (all_to(target, **route),), target.id)
        snapshot = self.east.snapshot("web", upstreams=[Destination(upstream, target)], targets=others)
        self.web = await self.east.engine(snapshot)
        wire = await dial(outbound_port(self.web, upstream.name))
        self.closing.callback(wire.close)
        return Calls(wire)

    def change(self, target: Target, **fields) -> None:
        snapshot = self.web.snapshot
        self.web.swap_snapshot(
            replace(snapshot, targets={**snapshot.targets, target.id: replace(target, **fields)})
        )

    def via(self) -> list[str]:
        """Where the connections to west were dialled."""
        return [at for it in self.web.pools[WEST].status()["instances"] for at in it["via"]]

    def relay_in_use(self) -> Relay:
        return next(it for it in self.relays if str(it.address) in self.via())

    def tick(self) -> None:
        """A second passes for web's engine."""
        self.web._timer.cancel()
        self.web._tick()


@contextlib.asynccontextmanager
async def two_clusters() -> AsyncIterator[Border]:
    border = Border()
    with border.closing:
        try:
            yield border
        finally:
            await border.east.close()
            for relay in border.relays:
                await relay.close()
            await border.west.close()
    await _turns()


async def _turns() -> None:
    """Sockets that were just accepted or closed get their callbacks."""
    for _ in range(10):
        await asyncio.sleep(0)


def served_by(answers) -> Counter[str]:
    """Who answered how often. A failure counts under its status."""
    return Counter(it.blocks[0].get("served-by") or status_of(it) for it in answers)
