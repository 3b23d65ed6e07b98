"""The servers of the cluster: Raft's members, joined with their catalog entries.

Each server registers itself as an instance of the service `consul`, with its id and ports as metadata. So
every server knows the listeners of all others.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Protocol

from weft import __version__
from weft.kernel.addresses import join_host_port

from ..catalog.servers import GRPC_META as GRPC_META
from ..catalog.servers import ID_META, server_rows
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, CRITICAL, NODE_ALIVE_ID
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.services import Service
from ..raft.config import Member
from ..replica.port import MemberStatus, Status

HTTPS_META = "https_port"
AGENT_META = "agent_port"
NODE_VERSION_META = "weft-version"  # the node meta key for an agent's Weft version
API_VERSION_META = "version"  # consul-esm checks this key
VERSION_META = "weft_version"
# The meta key for a digest of the server's management token. Computing it requires the operator key.
TOKEN_META = "management_token_code"
SECRETS_META = "cluster_secrets"  # this meta key is set if the server can decrypt the secrets in the log


class Members(Protocol):
    """The part of `replica.membership.Membership` that operators and the leader use."""

    def members(self) -> tuple[MemberStatus, ...]: ...

    def dropped(self) -> tuple[Member, ...]: ...

    async def remove(self, server_id: str) -> None: ...

    async def transfer(self, to: str = "") -> str: ...


@dataclass(frozen=True, slots=True)
class ServerEntry:
    node: Node
    service: Service
    alive: bool

    @property
    def server_id(self) -> str:
        return self.service.meta.get(ID_META, "")

    @property
    def host(self) -> str:
        return self.service.address or self.node.address

    def address(self, port_meta: str) -> str:
        """Returns the `host:port` of a listener, or "" if the server lacks it."""
        port = self.service.meta.get(port_meta, "")
        return join_host_port(self.host, port) if port else ""


@dataclass(frozen=True, slots=True)
class Server:
    """A Raft member and its catalog registration. `registered` is None until the member has registered."""

    member: MemberStatus
    registered: ServerEntry | None = field(default=None)

    @property
    def version(self) -> str:
        """The server's Weft version. Weft 0.1.0 stored it under API_VERSION_META."""
        return self.meta.get(VERSION_META) or self.meta.get(API_VERSION_META, __version__)

    @property
    def name(self) -> str:
        return self.registered.node.name if self.registered else "(unknown)"

    @property
    def alive(self) -> bool:
        return self.registered is None or self.registered.alive

    @property
    def meta(self) -> Mapping[str, str]:
        return self.registered.service.meta if self.registered else {}


def registered_servers(state: State) -> tuple[ServerEntry, ...]:
    """Returns all servers in the catalog, ordered by node. They need not be Raft members."""
    rows = []
    for service in server_rows(state):
        node = state[NODES].get((service.node,))
        if node is not None:
            check = state[CHECKS].get((service.node, NODE_ALIVE_ID))
            rows.append(ServerEntry(node, service, check is None or check.status != CRITICAL))
    return tuple(rows)


def member_servers(state: State, members: Iterable[MemberStatus]) -> tuple[Server, ...]:
    entries = {row.server_id: row for row in registered_servers(state) if row.server_id}
    return tuple(Server(member, entries.get(member.id)) for member in members)


def servers_in_catalog(state: State, status: Status) -> tuple[Server, ...]:
    """Lists the servers from the catalog alone, all as non-voters. The etcd engine has no member list."""
    rows = []
    for server in registered_servers(state):
        address = join_host_port(server.host, server.service.port)
        leads = server.server_id == status.leader_id
        member = MemberStatus(server.server_id, address, False, leads, match_index=None, last_contact_s=None)
        rows.append(Server(member, replace(server, alive=server.server_id in status.present_ids)))
    return tuple(rows)


def other_servers(state: State, own_id: str) -> tuple[ServerEntry, ...]:
    rows = (row for row in registered_servers(state) if row.server_id not in ("", own_id))
    return tuple(row for row in rows if row.address(GRPC_META))


def find_server(state: State, server_id: str) -> ServerEntry | None:
    return next((row for row in registered_servers(state) if row.server_id == server_id and server_id), None)


def grpc_addresses(state: State, own: str) -> tuple[str, ...]:
    return addresses(state, GRPC_META, own)


def addresses(state: State, port_meta: str, own: str) -> tuple[str, ...]:
    """Returns one listener's address for every server: `own` first, and the others ordered by node."""
    others = (row.address(port_meta) for row in registered_servers(state))
    return tuple(dict.fromkeys(filter(None, (own, *others))))
