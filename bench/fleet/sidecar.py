"""A simulated instance. Its proxy has no data path, but subscribes, reports and renews as the real one
does."""

import asyncio
import contextlib
import random
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from cryptography import x509

from sidecar.control_plane.load_reports import next_report_time
from sidecar.control_plane.measurements import pack_successes
from weft import __version__
from weft.identity.credential import Credential
from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.backoff import opening_timeout_s
from weft.mesh_client.heartbeats import GRACE_S, OPENING_S
from weft.mesh_client.patches import PATCHED, apply_patch
from weft.mesh_client.renewal import ROTATION_SPREAD_S, backoff_s
from weft.mesh_client.session import HANDSHAKE_S_MAX, HANDSHAKE_S_MIN, SIGN_TIMEOUT_S
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.mesh.v1.observe_pb2 import Observation, ObservationRequest
from weft.protocol.features import HEARTBEATS, ON_DEMAND, ONE_HEARTBEAT, SERVERS, SIDECAR_FEATURES

from .agent import CSR_DER, Agent
from .connection import Connection
from .servers import FleetServers

SIGN_ATTEMPTS = 60


@dataclass(slots=True)
class Service:
    name: str
    calls: list[str]
    is_transparent: bool
    report: Observation
    packed_report: Observation = field(init=False)  # for a server that takes successes
    token: str = ""

    def __post_init__(self) -> None:
        self.packed_report = Observation(measurements=self.report.measurements)
        pack_successes(self.packed_report.measurements)


class Content(NamedTuple):
    """A version of a list. `members` are the ids of its healthy instances, its revoked serial numbers, or
    the callers that it denies."""

    resource: pb.Resource
    members: frozenset[object]


class Sidecar:
    """All sidecars share `lists`, so that each version is decoded once."""

    def __init__(
        self, cluster: FleetServers, service: Service, agent: Agent, slot: int, lists: dict[str, Content]
    ) -> None:
        self._cluster = cluster
        self._connection = agent.proxy if cluster.shares_proxies else Connection(cluster, agent.address)
        self._slot = slot
        self._lists = lists
        self.service = service
        self.agent = agent
        self.id = f"{service.name}-{agent.number}-{slot}"
        self.versions: dict[str, str] = {}
        self.server = ""
        self.root = b""
        self.signed_by = b""
        self.serial = 0
        self.subset = ""  # set it before `register`
        self.own_report: Observation | None = None  # replaces that of its service

    def has(self, name: str, member: object) -> bool:
        return name in self.versions and member in self._lists[self.versions[name]].members

    def uses(self, other: Sidecar) -> bool:
        return self.has(f"endpoints/{other.service.name}.default.default.dc1", other.id)

    async def set_health(self, status: str) -> None:
        await self._write("register", Check=_check(self.id, status))

    async def register(self, status: str = "passing") -> None:
        name = self.service.name
        slot = self._slot
        upstreams = [
            {"DestinationName": destination, "LocalBindPort": port}
            for port, destination in enumerate(self.service.calls, 10_000 + 10 * slot)
        ]
        proxy: dict[str, Any] = (
            {"Mode": "transparent"} if self.service.is_transparent else {"Upstreams": upstreams}
        )
        proxy |= {"DestinationServiceName": name, "DestinationServiceID": self.id}
        meta = {"Meta": {"version": self.subset}} if self.subset else {}
        await self._write(
            "register",
            Service={"ID": self.id, "Service": name, "Port": 8000 + slot, **meta},
            Check=_check(self.id, status),
        )
        row = {"ID": self._proxy_id, "Service": f"{name}-sidecar-proxy", "Port": 21_000 + slot}
        row |= {"Kind": "connect-proxy", "Proxy": proxy, **meta}
        answer = await self._write(
            "register?credential", Service=row, Check=_check(self._proxy_id, "passing")
        )
        self._credential = Credential.from_json(answer)

    async def start(self, tasks: Tasks) -> None:
        self.versions = {}
        self.root = b""
        self._tasks = tasks
        self._task = tasks.spawn(self._follow(subscribed := asyncio.Event()), self.id)
        await subscribed.wait()
        await self._sign()

    async def stop(self) -> None:
        self._task.cancel()
        for service_id in self._proxy_id, self.id:
            await self._write("deregister", ServiceID=service_id)

    async def restart(self) -> None:
        """Drains, leaves, starts and turns healthy, a second apart."""
        await self._write("register", Check=_check(self._proxy_id, "critical", "_service_maintenance:"))
        await asyncio.sleep(1)
        await self.stop()
        await asyncio.sleep(1)
        await self.register("critical")
        await self.start(self._tasks)
        await asyncio.sleep(1)
        await self.set_health("passing")

    @property
    def _proxy_id(self) -> str:
        return f"{self.id}-sidecar-proxy"

    async def _write(self, path: str, **body: object) -> bytes:
        body |= {"Node": self.agent.node} | ({} if path == "deregister" else {"SkipNodeUpdate": True})
        return (await self._cluster.ask(f"catalog/{path}", body, self.agent.number, self.service.token))[0]

    def _call(self, method: str) -> int:
        return self._channel.call(f"/weft.mesh.v1.Mesh/{method}", self._credential.metadata())

    async def _sign(self, after_s: float = 0.0) -> None:
        await asyncio.sleep(after_s)
        for failures in range(1, SIGN_ATTEMPTS):
            with contextlib.suppress(OSError):
                stream = self._call("SignCertificate")
                self._channel.send(stream, pb.SignCertificateRequest(csr_der=CSR_DER))
                async with asyncio.timeout(SIGN_TIMEOUT_S):
                    answer = await self._channel.read(stream, pb.SignCertificateResponse)
                self.serial = x509.load_der_x509_certificate(answer.chain_der[0]).serial_number
                self.signed_by = self.root
                return
            await asyncio.sleep(backoff_s(failures, random.random()))

    async def _follow(self, subscribed: asyncio.Event) -> None:
        addresses = self._credential.registry_addresses
        failures = 0
        while True:
            timeout_s = opening_timeout_s(HANDSHAKE_S_MIN, HANDSHAKE_S_MAX, failures, len(addresses))
            with contextlib.suppress(OSError):
                async with self._connection.use(addresses, timeout_s) as (self._channel, address):
                    streams = configuration, reports = self._call("Subscribe"), self._call("Observe")
                    try:
                        await run_until_first(
                            self._subscribe(configuration, address, subscribed), self._report(reports)
                        )
                    finally:
                        for stream in streams:
                            self._channel.cancel(stream)
            failures = 1 if self.server else failures + 1
            self.server = ""
            self._cluster.counts["reconnects"] += 1
            await asyncio.sleep(backoff_s(failures, random.random()))

    async def _subscribe(self, stream: int, address: str, subscribed: asyncio.Event) -> None:
        called = pb.Called(upstreams=self.service.calls)
        hello = pb.Hello(
            versions=self.versions,
            sidecar_version=__version__,
            features=(*SIDECAR_FEATURES, ON_DEMAND, HEARTBEATS, ONE_HEARTBEAT, SERVERS),
            called=called,
        )
        self._channel.send(stream, pb.SubscribeRequest(hello=hello))
        allowed_s = OPENING_S
        now = asyncio.get_running_loop().time
        while True:
            began = now()
            delta = await self._channel.read(stream, pb.Delta)
            if (
                now() - max(began, self._connection.heard_at) > allowed_s
                and len(self._credential.registry_addresses) > 1
            ):
                raise ConnectionError("a real sidecar would have left this silent server")
            if delta.servers:
                continue
            if delta.heartbeat_ms:
                self._connection.heard_at = now()
                allowed_s = delta.heartbeat_ms / 1000 + GRACE_S
                self._channel.send(stream, pb.SubscribeRequest(heartbeat=pb.Heartbeat()))
                continue
            self._channel.send(stream, pb.SubscribeRequest(ack=pb.Ack(nonce=self._apply(delta))))
            self.server = address
            subscribed.set()

    async def _report(self, stream: int) -> None:
        now = asyncio.get_running_loop().time
        pace = (await self._channel.read(stream, ObservationRequest)).pace

        has_changed = asyncio.Event()

        async def follow() -> None:
            while True:
                pace.MergeFrom((await self._channel.read(stream, ObservationRequest)).pace)
                has_changed.set()

        async def report() -> None:
            await self._cluster.has_traffic.wait()
            sent = now()
            share = random.random()  # of the first period
            while True:
                has_changed.clear()
                try:
                    async with asyncio.timeout_at(next_report_time(sent, share * pace.period_ms / 1000)):
                        await has_changed.wait()
                except TimeoutError:
                    if stream not in self._channel.unsent:
                        usual = self.service.packed_report if pace.takes_successes else self.service.report
                        self._channel.send(stream, self.own_report or usual)
                    sent = now()
                    share = 1

        await run_until_first(follow(), report())

    def _apply(self, delta: pb.Delta) -> int:
        self._cluster.counts["deltas"] += 1
        for name in delta.removed:
            self.versions.pop(name, None)
        for patch in delta.patches:
            name = patch.resource.name
            version = patch.resource.version
            assert self.versions[name] == patch.base_version
            if version not in self._lists:
                self._lists[version] = _content(apply_patch(self._lists[patch.base_version].resource, patch))
            self.versions[name] = version
        for upsert in delta.upserts:
            self.versions[upsert.name] = upsert.version
            if upsert.name.startswith(PATCHED) and upsert.version not in self._lists:
                self._lists[upsert.version] = _content(pb.Resource.FromString(upsert.SerializeToString()))
            elif upsert.HasField("bundle"):
                if self.root not in (b"", upsert.bundle.signing_key_id):
                    self._tasks.spawn(self._sign(random.random() * ROTATION_SPREAD_S), "renewal")
                self.root = upsert.bundle.signing_key_id
        return delta.nonce


def _content(resource: pb.Resource) -> Content:
    healthy = (endpoint.service_id for endpoint in resource.endpoints.endpoints if endpoint.healthy)
    revoked = (int.from_bytes(leaf.serial) for leaf in resource.revocations.leaves)
    denied = (rule.source for rule in resource.intentions.rules if not rule.allow)
    return Content(resource, frozenset((*healthy, *revoked, *denied)))


def _check(of: str, status: str, prefix: str = "service:") -> dict[str, str]:
    return {"CheckID": prefix + of, "Name": "listens", "ServiceID": of, "Status": status}
