"""The two ways from a caller to the applications: directly, and through sidecars."""

import asyncio
import random
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from functools import cache

from sidecar.config.snapshot import Address, Protocol, Snapshot, Target
from sidecar.config.traffic import HashInput, HashKind, HeaderMatch, HttpMatch
from sidecar.control_plane.identity import TlsContexts
from sidecar.proxy.engine import Engine
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane import proxy_engines
from tests.traffic.generator.clients import CUT, Client
from tests.traffic.generator.network import HOST, bound_socket
from tests.traffic.generator.scene import HASH_POLICIES, Action, Call, Scene

NO_INSTANCE = "no_instance"
SIDECAR_DRAIN_S = 0.4  # the application has stopped by then; less than any instance is down

Listing = dict[int, bool]  # the listed instances, and whether each is passing


class Side:
    """What both sides have in common. Calls go nowhere until `start`."""

    def __init__(self, scene: Scene, app_ports: Sequence[int]) -> None:
        self.scene, self.app_ports = scene, app_ports
        self.listing: Listing = dict.fromkeys(range(scene.service.instances), True)
        self.sent_to: dict[int, int] = {}  # the instance of each call, where that is known
        self.clients: dict[object, Client] = {}

    async def start(self) -> None:
        pass

    async def start_caller(self, caller: int) -> None:
        pass

    async def change_sidecar(self, instance: int, action: Action) -> None:
        pass

    def unhealthy_instances(self) -> set[int]:
        return set()

    def update(self, listing: Listing) -> None:
        self.listing = listing

    async def call(self, call: Call) -> str:
        raise NotImplementedError

    async def close(self) -> None:
        for client in self.clients.values():
            client.close()


class RoundRobin(Side):
    """Each caller takes the passing instances in turn, in an order that `variant` seeds."""

    def __init__(self, scene: Scene, app_ports: Sequence[int], variant: int = 0) -> None:
        super().__init__(scene, app_ports)
        self.rng = random.Random(f"{scene.seed} {variant}")
        rounds = [self.new_round() for _ in scene.callers_start_s]
        self.turns = [(turns, turns.copy()) for turns in rounds]  # of each caller, for each subset

    async def call(self, call: Call) -> str:
        passing = self.passing_for(call)
        if not passing:
            return NO_INSTANCE
        return await self.call_instance(call, self.pick(self.turns[call.caller][call.is_tester], passing))

    def passing_for(self, call: Call) -> list[int]:
        service = self.scene.service
        passing = [instance for instance, is_passing in self.listing.items() if is_passing]
        own = [instance for instance in passing if instance in service.subset(call.is_tester)]
        return passing if service.fails_over and not own else own

    async def call_instance(self, call: Call, instance: int) -> str:
        if call.is_misdirected:
            return CUT
        self.sent_to[call.number] = instance
        if (key := (call.caller, instance)) not in self.clients:
            self.clients[key] = Client(self.scene.service.protocol, self.app_ports[instance])
        return await self.clients[key].call(call)

    def pick(self, turns: list[int], passing: list[int]) -> int:
        at = next(at for at, instance in enumerate(turns) if instance in passing)
        turns[:] = turns[at + 1 :] + turns[: at + 1]
        return turns[-1]

    def new_round(self) -> list[int]:
        return self.rng.sample(range(len(self.app_ports)), len(self.app_ports))


class ShuffledRounds(RoundRobin):
    """Each round has another order. The shares stay equal, and chance decides which calls meet."""

    def pick(self, turns: list[int], passing: list[int]) -> int:
        while True:
            if not turns:
                turns += self.new_round()
            if (instance := turns.pop()) in passing:
                return instance


@cache
def _mesh() -> proxy_engines.EngineMesh:
    return proxy_engines.EngineMesh()


class Weft(Side):
    """An engine for each instance and each caller. What the scene does not name has its default."""

    def __init__(self, scene: Scene, app_ports: Sequence[int]) -> None:
        super().__init__(scene, app_ports)
        self._protocol = scene.service.protocol if scene.service.is_declared else Protocol.UNKNOWN
        self._tls = {it: _mesh().tls(it, ttl=timedelta(days=7)) for it in ("api", "web")}
        self._rng = random.Random(scene.seed)
        self._reserved = [bound_socket() for _ in app_ports]
        self._ports = [it.getsockname()[1] for it in self._reserved]
        self._sidecars: dict[int, Engine] = {}
        self._callers: dict[int, Engine] = {}

    async def start(self) -> None:
        for instance in self.listing:
            await self.change_sidecar(instance, Action.START_SIDECAR)

    async def start_caller(self, caller: int) -> None:
        engine = await self._start_engine(self._caller_snapshot(caller, 1), self._tls["web"])
        self._callers[caller] = engine
        port = proxy_engines.outbound_port(engine, "api")
        self.clients[caller, False] = Client(self.scene.service.protocol, port)
        self.clients[caller, True] = Client(Protocol.GRPC, port)  # for misdirected calls
        self.update(self.listing)  # it may have changed during the start

    async def change_sidecar(self, instance: int, action: Action) -> None:
        if action is Action.START_SIDECAR:
            self._sidecars[instance] = await self._start_engine(self._snapshot(instance), self._tls["api"])
        elif action is Action.STOP_SIDECAR:
            await self._sidecars.pop(instance).drain(SIDECAR_DRAIN_S)
        else:
            await self._sidecars.pop(instance).close()

    def unhealthy_instances(self) -> set[int]:
        return {instance for instance, engine in self._sidecars.items() if engine.unhealthy_reason()}

    def update(self, listing: Listing) -> None:
        super().update(listing)
        for caller, engine in self._callers.items():
            engine.swap_snapshot(self._caller_snapshot(caller, engine.snapshot.index + 1))

    async def call(self, call: Call) -> str:
        return await self.clients[call.caller, call.is_misdirected].call(call)

    async def close(self) -> None:
        await super().close()
        await asyncio.gather(*(it.close() for it in (*self._callers.values(), *self._sidecars.values())))
        for sock in self._reserved:
            sock.close()

    async def _start_engine(self, snapshot: Snapshot, tls: TlsContexts) -> Engine:
        rng = random.Random(self._rng.random())
        engine = Engine(snapshot=snapshot, tls=tls, telemetry=Telemetry(), clock=_mesh().clock, rng=rng)
        await engine.start()
        return engine

    def _snapshot(self, instance: int) -> Snapshot:
        snapshot = _mesh().snapshot("api", app=Address(HOST, self.app_ports[instance]))
        listen = Address(HOST, self._ports[instance])
        inbound = replace(
            snapshot.inbound, listen=listen, app_protocol=self._protocol, requests_max=self.scene.requests_max
        )
        return replace(snapshot, instance_key=f"dc1/n/api-{instance}", inbound=inbound)

    def _caller_snapshot(self, caller: int, index: int) -> Snapshot:
        upstream, target = _mesh().upstream("api", self._ports)
        upstream = replace(upstream, protocol=self._protocol)
        main = self._subset(target, is_tester=False)
        others = []
        if self.scene.service.testers:
            testers = replace(self._subset(target, is_tester=True), id=f"test.{main.id}", subset="test")
            if self.scene.service.fails_over:
                testers = replace(testers, failover=(main.id,))
                main = replace(main, failover=(testers.id,))
            route = proxy_engines.all_to(testers, match=HttpMatch(headers=(HeaderMatch("x-tester"),)))
            upstream = replace(upstream, routes=(route, *upstream.routes))
            others.append(testers)
        destination = proxy_engines.Destination(upstream, main)
        snapshot = _mesh().snapshot("web", upstreams=[destination], targets=others)
        return replace(snapshot, index=index, instance_key=f"dc1/n/web-{caller}")

    def _subset(self, target: Target, is_tester: bool) -> Target:
        service = self.scene.service
        members = service.subset(is_tester)
        listed = tuple(
            replace(target.instances[n], healthy=is_healthy)
            for n, is_healthy in self.listing.items()
            if n in members
        )
        if not service.policy:
            return replace(target, instances=listed)
        by_user = HashInput(HashKind.HEADER, "x-user")
        hashed = HashInput(HashKind.SOURCE) if service.protocol is Protocol.TCP else by_user
        return replace(
            target,
            instances=listed,
            balance=service.policy,
            choice_count=service.choice_count,
            weighs_latency=False,
            hash=(hashed,) if service.policy in HASH_POLICIES else (),
        )
