"""A simulated agent. It joins, holds a lease with the real one's time-outs, and does anti-entropy's reads."""

import asyncio
import base64
import contextlib
import itertools
import random

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.bundle import chain_to_pem
from ca.provider import private_pem
from registry.agent.join.keepalive import CONNECT_TIMEOUT_S, CONNECT_TIMEOUT_S_MAX
from registry.agent.join.schedule import HANDSHAKE_S_MAX, HANDSHAKE_S_MIN, failover_delay_s
from registry.liveness.limits import REPLY_TIMEOUT_S
from weft import __version__
from weft.identity.tls import client_context
from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.backoff import opening_timeout_s
from weft.mesh_client.session import shuffled
from weft.pb.agent.v1 import agent_pb2 as pb

from .channel import Channel
from .connection import Connection
from .servers import CURVE, FleetServers

SYNC_S = 60.0
_KEY = ec.generate_private_key(ec.SECP256R1())
_CSR = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(_KEY, hashes.SHA256())
CSR_DER = _CSR.public_bytes(Encoding.DER)


class Agent:
    def __init__(self, cluster: FleetServers, number: int) -> None:
        self._cluster = cluster
        self.number = number
        self.node = f"vm-{number:05d}"
        self.address = f"127.1.{number >> 8}.{number & 255}"
        self.proxy = Connection(cluster, self.address)  # the one that its instances share
        self.leased = asyncio.Event()

    async def join(self) -> None:
        text = (await self._cluster.json("join-token", {"Node": self.node}, self.number))["Token"]
        _, token_id, secret, _ = text.split(".")
        body = {
            "tokenId": token_id,
            "secret": secret,
            "node": self.node,
            "csrDer": base64.b64encode(CSR_DER).decode(),
        }
        chain = (await self._cluster.json("join", body, self.number))["certificate"]["chainDer"]
        pem = chain_to_pem([base64.b64decode(certificate) for certificate in chain])
        self._tls = client_context(pem, private_pem(_KEY), (self._cluster.roots,))
        self._tls.set_ecdh_curve(CURVE)

    async def start(self, tasks: Tasks) -> None:
        self._task = tasks.spawn(run_until_first(self._keep_lease(), self._sync()), self.node)
        await self.leased.wait()

    def kill(self) -> None:
        self._task.cancel()
        self.leased.clear()

    async def _sync(self) -> None:
        await asyncio.sleep(SYNC_S * random.random())
        while True:
            for path in ("catalog", "health"):
                await self._cluster.ask(f"{path}/node/{self.node}", None, self.number)
            await asyncio.sleep(SYNC_S)

    async def _keep_lease(self) -> None:
        cluster = self._cluster
        failures = 0
        for server in itertools.cycle(shuffled(cluster.told["agents"])):
            number = cluster.told["agents"].index(server)
            servers = len(cluster.servers)
            timeout_s = opening_timeout_s(HANDSHAKE_S_MIN, HANDSHAKE_S_MAX, failures, servers)
            connect_s = opening_timeout_s(CONNECT_TIMEOUT_S, CONNECT_TIMEOUT_S_MAX, failures, servers)
            with contextlib.suppress(OSError):
                channel = await cluster.dial(server, self._tls, self.address, timeout_s)
                process = cluster.servers[number]
                with contextlib.closing(channel):
                    await self._hold(channel, connect_s)
            if self.leased.is_set() and process not in cluster.killed:
                cluster.counts["leases_lost"] += 1
            failures = 1 if self.leased.is_set() else failures + 1
            self.leased.clear()
            await asyncio.sleep(failover_delay_s(failures, random.uniform(0.5, 1)))

    async def _hold(self, channel: Channel, connect_s: float) -> None:
        stream = channel.call("/weft.agent.v1.Agents/Lease")
        node_id = f"00000000-0000-4000-8000-{self.number:012x}"
        hello = pb.Hello(node_id=node_id, address=self.address, version=__version__)
        channel.send(stream, pb.LeaseRequest(hello=hello))
        while True:
            async with self._cluster.lag.timeout(REPLY_TIMEOUT_S if self.leased.is_set() else connect_s):
                reply = await channel.read(stream, pb.LeaseReply)
            self.leased.set()
            await asyncio.sleep(reply.keepalive_ms / 1000)
            channel.send(stream, pb.LeaseRequest(keepalive=pb.KeepAlive()))
