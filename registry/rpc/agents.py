"""weft.agent.v1.Agents: certificate renewal and leases."""

import asyncio
import time
from functools import lru_cache
from typing import Any

import grpc
import structlog

from weft.identity.svid import AgentPeer
from weft.kernel.clock import Clock
from weft.kernel.pacing import LoopLag, in_step
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.pb.agent.v1 import agent_pb2_grpc
from weft.protocol.releases import is_too_old, too_old
from weft.protocol.server_roots import DIGEST_BYTES, roots_digest

from ..catalog import limits, rules
from ..catalog.tables.acl_tokens import TOKENS
from ..catalog.tables.checks import CHECKS, NODE_ALIVE_ID, PASSING
from ..catalog.tables.members import LEASE_HOLDER_CHARS_MAX, MEMBERS
from ..catalog.tables.nodes import Node, validate_node
from ..cluster.cluster_info import ClusterInfo, certificate_to_pb
from ..identity.admission import Admission
from ..identity.agent_auth import CERTIFICATE_INVALID, AgentAuthenticator
from ..identity.enroller import Enroller
from ..identity.errors import Unauthenticated
from ..identity.lease_holders import Candidate, LeaseHolders
from ..liveness.cached_tokens import ANY, CACHED_MAX
from ..liveness.leases import Lease as Held
from ..liveness.leases import LeaseTable
from ..liveness.limits import KEEPALIVE_S_MAX, KEEPALIVE_S_MIN
from ..observe.troubles import read_troubles
from ..push.session import ProtocolViolation
from ..replica.port import Log
from .errors import AgentTooOld, LeaseEnded, Superseded
from .respond import abort

log = structlog.get_logger(__name__)

Context = grpc.aio.ServicerContext[Any, Any]
HELLO_TIMEOUT_S = 10.0  # how long an agent may take to send Hello after it opens the stream
NAME_BYTES = 128  # of a cached token's name, on average
REFUSED_NODES_MAX = 16_384  # refused agents that a server remembers, to log each once; above any fleet's size


class Agents(agent_pb2_grpc.AgentsServicer):
    """The gRPC service for agents. Each call carries a node's certificate, and acts only for that node."""

    def __init__(
        self,
        replica: Log,
        admission: Admission,
        proof: AgentAuthenticator,
        enroller: Enroller,
        cluster_info: ClusterInfo,
        lease_table: LeaseTable,
        holders: LeaseHolders,
        clock: Clock,
        lag: LoopLag,
    ) -> None:
        self._log = replica
        self._admission = admission
        self._proof = proof
        self._enroller = enroller
        self._cluster_info = cluster_info
        self._lease_table = lease_table
        self._holders = holders
        self._clock = clock
        self._lag = lag
        self._monotonic = lag.responsive_time_s
        self._log_refusal_once = lru_cache(REFUSED_NODES_MAX)(_log_refusal)

    async def Renew(self, request: pb.RenewRequest, context: Context) -> pb.RenewResponse:
        try:
            peer = await self._authenticate(context)
            leaf = await self._enroller.renew(peer.identity.node, peer.serial, request.csr_der)
        except Exception as error:
            await abort(context, error)
        info = self._cluster_info
        return pb.RenewResponse(
            certificate=certificate_to_pb(leaf), cluster=info.to_pb(), lineage=info.lineage()
        )

    async def Lease(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]
        try:
            peer = await self._authenticate(context)
            hello = await _read_hello(peer, context)
            self._check_version(peer.identity.node, hello.version)
            if await self._has_token(peer, hello, context) and await self._acquire_lease(
                peer, hello, context
            ):
                await self._hold_lease(peer, hello, context)
        except Exception as error:
            await abort(context, error)

    async def _authenticate(self, context: Context) -> AgentPeer:
        """Authenticates and returns the calling agent. Raises Unauthenticated. Before refusing, it catches up
        with the leader, since another server may have just issued the certificate."""
        peer = self._proof.authenticate(context.auth_context())
        self._admission.refuse_if_behind()
        if not self._proof.is_valid(peer):
            await self._log.read_index()
            self._check_certificate(peer)
        return peer

    def _check_certificate(self, peer: AgentPeer) -> None:
        if not self._proof.is_valid(peer):
            raise Unauthenticated(CERTIFICATE_INVALID)

    async def _has_token(self, peer: AgentPeer, hello: pb.Hello, context: Context) -> bool:
        """Tells the agent if the token with which it writes its node was deleted, and then returns False."""

        def is_deleted() -> bool:
            state = self._log.view()
            member = state[MEMBERS].get((peer.identity.node,))
            return bool(member and member.accessor_id and (member.accessor_id,) not in state[TOKENS])

        if not (hello.needs_token and is_deleted()):
            return True
        await context.write(pb.LeaseReply(lacks_token=True, lineage=self._cluster_info.lineage()))
        return False

    def _check_version(self, node: str, version: str) -> None:
        """Raises AgentTooOld. Only a Hello has the version, so such an agent can still join and renew its
        certificate. It thus needs no new join token after its upgrade."""
        if is_too_old(version):
            refusal = too_old(f"agent {node}", version)
            self._log_refusal_once(node, refusal)
            raise AgentTooOld(refusal)

    async def _acquire_lease(self, peer: AgentPeer, hello: pb.Hello, context: Context) -> bool:
        """Waits until the agent may hold its node's lease, and returns True. Raises Unauthenticated.
        If another machine keeps the lease, informs the agent and returns False."""
        candidate = Candidate(peer.identity.node, hello)
        while not await self._holders.try_acquire(candidate):
            if candidate.held_by:
                log.warning(
                    "rejected an agent with another machine's node identity",
                    node=candidate.node,
                    address=hello.address,
                )
                await context.write(
                    pb.LeaseReply(held_by=candidate.held_by, lineage=self._cluster_info.lineage())
                )
                return False
            await context.write(pb.LeaseReply(waits=True, lineage=self._cluster_info.lineage()))
            await self._holders.wait_for_change(candidate, self._lease_table.keepalive_s)
            self._check_certificate(peer)
        return True

    async def _hold_lease(self, peer: AgentPeer, hello: pb.Hello, context: Context) -> None:
        """Renews the lease until the agent disconnects. Raises LeaseEnded, Superseded, Unauthenticated."""
        lease = self._lease_table.grant(peer.identity.node, hello, self._monotonic())
        last_sent: tuple[str, ...] = ()
        reply = pb.LeaseReply()
        reply_index = -1
        try:
            while True:
                if reply.agent_addresses or reply_index != self._log.view().index:
                    addresses = self._cluster_info.agent_addresses()
                    reply_index = self._log.view().index
                    reply = self._build_reply(lease, () if addresses is last_sent else addresses)
                    last_sent = addresses
                # Read this before replying. Only a heartbeat that answers the reply proves that the agent
                # was still alive after another machine claimed its node.
                was_challenged = self._holders.is_challenged(lease.node)
                lease.keepalive_s = self._next_keepalive_s()
                reply.keepalive_ms = round(lease.keepalive_s * 1000)
                reply.is_leaderless = not self._log.leader_contact()[0]
                reply.now_unix_ms = int(self._clock.wall() * 1000)
                reply.server_roots_pem = self._roots_for(lease)
                question = lease.asked
                reply.outdated_tokens[:] = lease.outdated
                lease.outdated = set()
                await context.write(reply)
                if not await self._await_keepalive(lease, context):
                    return
                lease.answered = question
                self._admission.refuse_if_behind()
                self._check_certificate(peer)
                if not await self._has_token(peer, hello, context):
                    return
                if not await self._holders.on_heartbeat(lease.node, hello, defend=was_challenged):
                    raise Superseded(f"another machine holds the node {lease.node}")
        finally:
            self._lease_table.end(lease)

    def _roots_for(self, lease: Held) -> str:
        pem = self._cluster_info.roots_pem()
        return pem if lease.roots_digest not in (b"", roots_digest(pem)) else ""

    def _next_keepalive_s(self) -> float:
        pause_s = self._lease_table.keepalive_s
        if pause_s == KEEPALIVE_S_MIN:
            return pause_s
        return min(KEEPALIVE_S_MAX, max(KEEPALIVE_S_MIN, in_step(pause_s)))

    def _build_reply(self, lease: Held, addresses: tuple[str, ...]) -> pb.LeaseReply:
        """Builds the part of a reply on an agent's lease stream that changes only with the catalog."""
        cluster = self._cluster_info.to_pb() if addresses else pb.Cluster()
        alive = self._log.view()[CHECKS].get((lease.node, NODE_ALIVE_ID))
        return pb.LeaseReply(
            signing_key_id=self._cluster_info.signing_key_id(),
            agent_addresses=addresses,
            grpc_addresses=cluster.grpc_addresses,
            https_addresses=cluster.https_addresses,
            is_seated=self._holders.has_holder(lease.node),
            is_failed=alive is None or alive.status != PASSING,
            is_ephemeral=lease.hello.is_ephemeral,
            restored_index=self._cluster_info.restored_index(),
            lineage=self._cluster_info.lineage(),
        )

    async def _await_keepalive(self, lease: Held, context: Context) -> bool:
        """Waits for a KeepAlive. Returns False if the agent disconnects or sends Ending."""
        timeout_s = lease.timeout_s
        try:
            async with self._lag.timeout(timeout_s):
                request = await context.read()
        except TimeoutError:
            raise LeaseEnded(f"no heartbeat from the agent for {timeout_s:g} s") from None
        if not isinstance(request, pb.LeaseRequest):
            return False
        kind = request.WhichOneof("kind")
        if kind == "ending":
            self._lease_table.end(lease, request.ending)
            self._lease_table.tokens.on_stop(lease.node, time.monotonic())
            return False
        if kind != "keepalive":
            raise ProtocolViolation("after Hello, an agent may send only KeepAlive or Ending")
        lease.roots_digest = request.keepalive.server_roots_digest[:DIGEST_BYTES]
        lease.troubles = read_troubles(request.keepalive.troubles)
        if not self._lease_table.renew(lease, self._monotonic()):
            raise Superseded(f"the agent of {lease.node} has opened a newer connection")
        if request.keepalive.HasField("cached_tokens"):
            lease.cached = _read_names(request.keepalive.cached_tokens)
        if lease.cached is not None:
            self._lease_table.tokens.on_heartbeat(lease.node, lease.cached, time.monotonic())
        return True


def _read_names(cached: pb.CachedTokens) -> frozenset[str]:
    fits = len(cached.names) <= CACHED_MAX and cached.ByteSize() <= CACHED_MAX * NAME_BYTES
    return frozenset(cached.names if fits else [ANY])


def _log_refusal(node: str, refusal: str) -> None:
    log.error("refused an agent that is too old", node=node, error=refusal)


async def _read_hello(peer: AgentPeer, context: Context) -> pb.Hello:
    """Reads and validates the agent's Hello. Raises ProtocolViolation, InvalidCommand."""
    try:
        async with asyncio.timeout(HELLO_TIMEOUT_S):
            first = await context.read()
    except TimeoutError:
        raise ProtocolViolation(f"no Hello message received within {HELLO_TIMEOUT_S:g} s") from None
    if not isinstance(first, pb.LeaseRequest) or first.WhichOneof("kind") != "hello":
        raise ProtocolViolation("the first message of an agent's lease stream must be Hello")
    hello = first.hello
    rules.check_length("Version", hello.version, limits.META_VALUE_CHARS_MAX)
    rules.check_length("Seat", hello.seat, LEASE_HOLDER_CHARS_MAX)
    row = Node(
        peer.identity.node,
        hello.address,
        peer.identity.datacenter,
        hello.node_id,
        dict(hello.tagged_addresses),
        dict(hello.meta),
    )
    rules.refuse_unless(row.address, "Address: missing; give the node's address")
    validate_node(row)
    rules.check_meta("NodeMeta", row.meta)  # as in Consul, only the catalog's own route takes any key
    return hello
