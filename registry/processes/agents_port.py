"""Wires a server's gRPC port for agents, which serves joins and leases."""

import os
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass

from ca.sealing import Keyring
from weft.kernel.clock import Clock
from weft.kernel.pacing import LoopLag

from ..cluster.agents import AgentLiveness, Leader
from ..cluster.cluster_info import ClusterInfo
from ..cluster.proxy_prober import ProxyProber
from ..identity.admission import Admission
from ..identity.agent_auth import AgentAuthenticator
from ..identity.authenticator import Authenticator
from ..identity.enroller import Enroller
from ..identity.issuer import Issuer
from ..identity.lease_holders import LeaseHolders
from ..identity.server_tls import ServerTls, listener_credentials
from ..liveness.cached_tokens import CachedTokens
from ..liveness.leases import LeaseTable
from ..liveness.limits import AgentTimeouts
from ..replica.writer import Writer
from ..rpc.agents import Agents
from ..rpc.interceptor import Interceptor
from ..rpc.server import AgentServer
from .log_engine import ServerLog

RUN_ID_BYTES = 16


@dataclass(frozen=True, slots=True)
class AgentsPortDependencies:
    """The dependencies of `AgentsPort`. `leader` is None without a cluster. `own` returns this server's
    agent, gRPC and HTTPS addresses."""

    log: ServerLog
    admission: Admission
    writer: Writer
    issuer: Issuer
    keyring: Keyring
    authenticator: Authenticator | None
    tls: ServerTls
    leader: Leader | None
    clock: Clock
    agent_timeouts: AgentTimeouts
    lag: LoopLag
    present: Callable[[], Collection[str]]
    nodes_with_sidecars: Callable[[], set[str]]
    gate: Interceptor
    own: Callable[[], tuple[str, str, str]]


class AgentsPort:
    """The gRPC listener for agents. `enroller` admits agents, `cluster_info` lists the servers, and
    `liveness` detects failed agents."""

    def __init__(self, needs: AgentsPortDependencies) -> None:
        log = needs.log
        clock = needs.clock
        tls = needs.tls
        self._tls = tls
        self._proof = AgentAuthenticator(log.view, clock)
        self.enroller = Enroller(
            log,
            needs.writer,
            needs.issuer,
            needs.keyring,
            needs.authenticator,
            lambda: tls.root_pem,
            os.urandom,
        )
        self.cluster_info = ClusterInfo(log.view, lambda: tls.root_pem, needs.own)
        self.leases = LeaseTable(log.server_id, os.urandom(RUN_ID_BYTES), CachedTokens(time.monotonic()))
        self.liveness = AgentLiveness(
            log,
            needs.writer,
            self.leases,
            needs.leader,
            needs.agent_timeouts,
            needs.lag,
            needs.present,
            needs.nodes_with_sidecars,
            ProxyProber(log.view, self._proof.roots_pem).find_running,
        )
        holders = LeaseHolders(log, needs.writer)
        agents = Agents(
            log,
            needs.admission,
            self._proof,
            self.enroller,
            self.cluster_info,
            self.leases,
            holders,
            clock,
            needs.lag,
        )
        self._server = AgentServer(agents, needs.gate)

    def bind(self, host: str, port: int) -> int:
        """Returns the bound port. Port 0 picks a free one. Raises PortTaken."""
        credentials = listener_credentials(self._tls.key_and_chain, self._proof.roots_pem)
        return self._server.bind(host, port, credentials)

    async def start(self) -> None:
        await self._server.start()

    async def close(self) -> None:
        """Stops the listener and ends the agents' lease streams, so that the agents move to other servers."""
        await self._server.close()
