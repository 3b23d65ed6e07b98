"""The connections between servers: an outgoing link to each peer, and the listener for incoming links."""

import time
from collections.abc import Iterable

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.tables.cluster_version import COMMAND_VERSION, PREVIOUS_VERSION
from ..errors import NotReady
from ..raft.config import Config
from ..raft.errors import NameTaken
from ..raft.messages import Message
from . import connection, limits
from .errors import PeerRefused, Twin
from .flusher import Flusher
from .handshake import PROTOCOL
from .link import Peer, RaftLink, RandomFn
from .listener import Host, Listener
from .options import Options
from .peer_tls import PeerContexts


class Transport:
    """Owns all connections to and from other servers. `address` is this server's advertised address."""

    def __init__(self, host: Host, options: Options, random: RandomFn, flusher: Flusher) -> None:
        self._host = host
        self._random = random
        self._flusher = flusher
        self._contexts = PeerContexts(options.tls, options.datacenter)
        self._links: dict[str, RaftLink] = {}
        self._config = Config()
        self._callers: dict[str, Peer] = {}  # the connected servers, including those not yet members
        self._found: dict[str, Peer] = {}  # where servers have answered since the last configuration
        self._ending = Tasks()
        self._closing = False
        self._listener = Listener(host, self, self._contexts, flusher)
        bound = self._listener.bind(options.listen)
        self.address = options.advertise or bound

    def start(self) -> None:
        self._listener.start()

    def pop_foreign_callers(self) -> set[str]:
        return self._listener.pop_foreign_callers()

    def update(self, config: Config) -> None:
        self._config = config
        self._found = {}
        self._update_links()

    def locate(self, servers: Iterable[Peer]) -> None:
        """Notes where servers of this cluster have just answered. They may have moved while we were down."""
        self._found = {server.id: server for server in servers}
        self._update_links()

    def _update_links(self) -> None:
        """Keeps exactly one link to each other member, and to each server that we have found or that is
        connected to us. Where a server was last seen counts for more than the configured address."""
        if self._closing:
            return
        members = {
            member.id: Peer(member.id, member.address)
            for member in self._config.members
            if member.id != self._host.server_id and member.address
        }
        wanted = members | self._found | self._callers
        for server_id, link in tuple(self._links.items()):
            if wanted.get(server_id) != link.peer:
                del self._links[server_id]
                self._ending.spawn(link.close(), "closing a link")
        for server_id, peer in wanted.items():
            if server_id not in self._links:
                self._links[server_id] = RaftLink(
                    peer, self._build_hello, self._contexts, self._random, self._flusher, self._host
                )

    def on_peer_connected(self, peer: Peer) -> None:
        """Opens a link back to a server that has connected to us. If our log is behind, that server may be a
        member that we do not know yet, and it still needs our replies.

        Raises PeerRefused while that server is connected from another address.
        """
        if (first := self._callers.get(peer.id)) and first.address != peer.address:
            raise PeerRefused(
                f"server {peer.id} already runs at {first.address}; is this a copy of its disk?"
            )
        self._callers[peer.id] = peer
        self._update_links()

    def on_peer_disconnected(self, peer: Peer) -> None:
        if self._callers.get(peer.id) is peer:
            del self._callers[peer.id]
            self._update_links()

    def _build_hello(self, receiver: str) -> pb.Opening:
        local = self._host.local_info()
        hello = pb.Hello(
            cluster_id=local.cluster_id,
            sender=local.server_id,
            receiver=receiver,
            address=self.address,
            time_ms=self._host.clock.local_time_ms(),
        )
        return pb.Opening(protocol=PROTOCOL, version=COMMAND_VERSION, hello=hello)

    def send(self, message: Message) -> None:
        if link := self._links.get(message.to):
            link.send(message)

    def link_to(self, server_id: str) -> RaftLink | None:
        return self._links.get(server_id)

    def peers_with_other_log(self) -> list[Peer]:
        return [link.peer for link in self._links.values() if link.has_other_log]

    def is_connected(self, server_id: str) -> bool:
        link = self._links.get(server_id)
        return bool(link and link.is_connected)

    def peer_version(self, server_id: str) -> int:
        link = self._links.get(server_id)
        return link.version if link else 0

    async def call(self, server_id: str, call: pb.Call) -> pb.Answer:
        """Calls the server. Raises NotReady if nothing was sent, and OutcomeUnknown if no answer came."""
        link = self._links.get(server_id)
        if link is None:
            raise NotReady("the leader cannot be reached now; retry later")
        return await link.call(call)

    def on_leader_lost(self, server_id: str) -> None:
        """Fails the pending calls to a former leader, because that server may be hung or unreachable."""
        if link := self._links.get(server_id):
            link.fail_pending_calls("the leader was replaced")

    async def identify(self, address: str) -> pb.Identity:
        """Returns the identity of the server at `host:port`. Raises NotReady, PeerRefused."""
        opening = self._new_opening()
        opening.identify.SetInParent()
        opened = await self._request_once(address, opening, limits.IDENTIFY_TIMEOUT_S)
        opened.identity.is_too_old = opened.version < PREVIOUS_VERSION
        return opened.identity

    async def check_for_twin(self, address: str) -> None:
        """Raises Twin if another process answers with this server's id at `address`, where the cluster
        expects this server. Of two such processes, the one at that address stays."""
        if address == self.address:
            return
        try:
            other = await self.identify(address)
        except WeftError:
            return
        if other.server_id == self._host.server_id and other.address != self.address:
            raise Twin(other.server_id, other.address)

    async def join(self, address: str, name: str, is_returning: bool) -> str:
        """Joins through the server at `address`, and returns the cluster's id. Raises NotReady, PeerRefused
        or NameTaken."""
        opening = self._new_opening()
        opening.join.CopyFrom(
            pb.JoinRequest(
                server_id=self._host.server_id, address=self.address, name=name, is_returning=is_returning
            )
        )
        joined = (await self._request_once(address, opening, limits.JOIN_TIMEOUT_S)).joined
        if joined.name_taken:
            raise NameTaken(joined.name_taken)
        return joined.cluster_id

    def _new_opening(self) -> pb.Opening:
        return pb.Opening(protocol=PROTOCOL, version=COMMAND_VERSION)

    async def _request_once(self, address: str, opening: pb.Opening, timeout_s: float) -> pb.Opened:
        contexts = self._contexts
        conn, opened = await connection.dial(
            address,
            contexts.for_client(),
            contexts.name,
            lambda proof: contexts.check(proof, time.time()),
            opening,
            self._flusher,
            timeout_s,
        )
        conn.flush_and_close()
        await conn.wait_closed()
        return opened

    async def close(self) -> None:
        self._closing = True
        for link in self._links.values():
            await link.close()
        self._links.clear()
        await self._listener.close()
        await self._ending.close()
