"""Hands the next root's key from server to server, and asks each how far the rotation has come.

The key never enters the log: whoever has an old disk could read it from any later snapshot. A server that has
it calls the members at their own addresses instead.
"""

import asyncio
from collections.abc import Iterable
from typing import NoReturn

import grpc
import structlog

from weft.kernel.errors import WeftError
from weft.pb.server.v1.server_pb2 import RootsRequest, RootsResponse
from weft.protocol.server_roots import roots_digest

from ..catalog.tables.cluster_secrets import SERVER_ROOTS, WATCH_SECRETS
from ..cluster.forward import LeaderClient
from ..cluster.secrets_manager import SecretsManager
from ..cluster.servers import GRPC_META, Members, Server, member_servers, servers_in_catalog
from ..identity.join_text import root_pins
from ..identity.server_proof import ServerProof
from ..identity.server_tls import ServerTls
from ..liveness.leases import LeaseTable
from ..observe.proxies import Proxies
from ..replica.port import Log

log = structlog.get_logger(__name__)

HAND_ON_S = 1.0  # the pause between two attempts for a member that lacks the key
IDLE_S = 600.0  # only bounds a wait: a rotation ends it at once

type Answers = list[tuple[Server, RootsResponse | None]]


def holds_root(answer: RootsResponse | None, pem: str, *, must_sign: bool = False) -> bool:
    """Whether a server trusts just these roots, and has the key of the newest."""
    if answer is None or answer.digest != roots_digest(pem):
        return False
    return answer.is_switched if must_sign else answer.has_key


class Holders:
    """`members` is None with etcd. `others` is None for `weft dev`, which rotates nothing."""

    def __init__(
        self,
        replica: Log,
        members: Members | None,
        secrets: SecretsManager,
        tls: ServerTls,
        others: LeaderClient | None,
        proof: ServerProof,
        leases: LeaseTable,
        proxies: Proxies,
    ) -> None:
        self._log = replica
        self._members = members
        self._secrets = secrets
        self._tls = tls
        self._others = others
        self._proof = proof
        self._leases = leases
        self._proxies = proxies

    async def run(self) -> NoReturn:
        """While a rotation lasts, gives the key to each member that is not known to have it."""
        given = set[tuple[int, str]]()  # the step of the rotation, and a server's id
        while True:
            state = self._log.view()
            row = state[SERVER_ROOTS]
            is_waiting = bool(row.pem) and not row.is_switched
            if is_waiting:
                lacking = [it for it in self._servers() if (row.generation, it.member.id) not in given]
                for server, answer in await self._ask(lacking, self._request()):
                    if holds_root(answer, row.pem):
                        given.add((row.generation, server.member.id))
            pause_s = HAND_ON_S if is_waiting else IDLE_S
            await self._log.wait((WATCH_SECRETS,), state.index_of(WATCH_SECRETS), pause_s)

    async def ask_all(self, *, lists_clients: bool = False) -> Answers:
        """Returns each member with its answer, which is None if it gave none."""
        return await self._ask(self._servers(), self._request(lists_clients=lists_clients))

    async def answer(self, request: RootsRequest) -> RootsResponse:
        """Raises EnvironmentProblem."""
        has_key = await self._secrets.take_root_key(request.key_pem)
        trusted = self._tls.root_pem
        digest = roots_digest(trusted)
        signer = root_pins(self._tls.key_and_chain()[1].decode())[-1]
        answer = RootsResponse(digest=digest, has_key=has_key, is_switched=signer == root_pins(trusted)[-1])
        if request.lists_clients:
            for lease in self._leases:
                answer.agents[lease.node] = lease.roots_digest == digest
            for proxy in self._proxies.local:
                key = proxy.instance_key
                answer.proxies[key] = proxy.roots_digest == digest and answer.proxies.get(key, True)
        return answer

    def _request(self, *, lists_clients: bool = False) -> RootsRequest:
        roots = self._secrets.held.server_roots()
        key = roots.newest_key_pem if roots and not roots.is_switched else ""
        return RootsRequest(key_pem=key, lists_clients=lists_clients)

    def _servers(self) -> tuple[Server, ...]:
        if self._members:
            return member_servers(self._log.view(), self._members.members())
        return servers_in_catalog(self._log.view(), self._log.status())

    async def _ask(self, servers: Iterable[Server], request: RootsRequest) -> Answers:
        async def ask(server: Server) -> tuple[Server, RootsResponse | None]:
            try:
                if server.member.id == self._log.status().server_id:
                    return server, await self.answer(request)
                if self._others and server.registered:
                    address = server.registered.address(GRPC_META)
                    return server, await self._others.roots(address, request, (self._proof.metadata(),))
            except (grpc.aio.AioRpcError, WeftError) as error:
                log.debug("failed to ask a server for its roots", server=server.name, error=str(error))
            return server, None

        return await asyncio.gather(*map(ask, servers))
