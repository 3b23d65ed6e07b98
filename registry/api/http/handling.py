"""What a handler gets and gives. Routes say which of the two kinds it is."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeAlias

from weft.kernel.clock import Clock
from weft.kernel.credential import Credential
from weft.kernel.errors import InvariantBroken

from ...acl.caller import Caller, ReadFilter
from ...audit.log import Audit, Unaudited
from ...backup.restore import Restorer
from ...backup.snapshot_saver import SnapshotSaver
from ...catalog.state import Read, State, WatchKey
from ...cluster.cluster_info import ClusterInfo
from ...cluster.forward import LeaderClient
from ...cluster.secrets_keeper import SecretsKeeper
from ...cluster.servers import Members
from ...cluster.session_timers import SessionTimers
from ...dns.resolver import DnsResolver
from ...filter.expression import Row
from ...identity.admission import Admission, Judge
from ...identity.agent_tokens import AgentTokens
from ...identity.authenticator import Authenticator, Callers, RemoteTokenLookup
from ...identity.certificate_keys import CertificateKeys
from ...identity.enroller import Enroller
from ...identity.key_sets import KeySets
from ...identity.server_tls import ServerTls
from ...identity.service_leaves import ServiceLeaves
from ...limits.guard import Limits
from ...limits.settings import LimitSettings
from ...local_services.definitions import DefinitionFiles
from ...local_services.registrations import LocalServices
from ...local_services.runner import CheckRunner
from ...observe.aggregator import Aggregator
from ...observe.canaries import Canaries
from ...observe.proxies import Proxies
from ...observe.taps import TapHub
from ...peering.links import PeerLinks
from ...replica.port import Log
from ...replica.writer import Entropy, Writer
from ...ui.prometheus import Prometheus
from .errors import BadRequest
from .query import Query
from .respond import Reply, json_reply

AGENT_NODE = "agent-node"
"""The query parameter in which an agent names its node. Any client can send it, so it grants no right."""


class Minter(Protocol):
    """Makes credentials of instances (`identity.credentials`)."""

    async def mint(self, instance_key: str, accessor_id: str) -> Credential: ...


@dataclass(frozen=True, slots=True)
class ServerParts:
    """What only a server has. Agents forward the routes that need it."""

    tls: ServerTls
    admission: Admission
    leaves: ServiceLeaves
    certificate_keys: CertificateKeys
    session_timers: SessionTimers
    aggregator: Aggregator
    tap_hub: TapHub
    canaries: Canaries
    proxies: Proxies
    peer_links: PeerLinks
    restorer: Restorer
    enroller: Enroller
    secrets: SecretsKeeper
    cluster_info: ClusterInfo
    dns: DnsResolver  # answers on behalf of agents
    key_sets: KeySets  # of auth methods
    members: Members | None  # None with etcd, which keeps its own
    authenticator: Authenticator | None  # None without ACLs
    to_leader: LeaderClient | None  # None in `weft dev`
    saver: SnapshotSaver | None  # None without scheduled snapshots
    prometheus: Prometheus | None  # None without a metrics proxy
    data_dir: Path | None = None  # None without a disk


@dataclass(frozen=True, slots=True)
class Parts:
    """What the API has in every process."""

    role: ServerParts | RemoteTokenLookup  # an agent has only a way to ask servers about tokens
    log: Log
    writer: Writer
    agent: LocalServices
    runner: CheckRunner
    credentials: Minter
    definitions: DefinitionFiles  # of this machine
    clock: Clock
    draw: Callable[[], float]  # in [0, 1)
    entropy: Entropy
    default_allow: bool  # what is decided where no intention matches
    key_list_policy: bool = False  # reading many keys at once takes the right to list them
    xds_port: Callable[[], int] = lambda: -1  # -1: xDS is not served
    listeners: Callable[[], Mapping[str, str]] = dict  # HOST:PORT of "http", "https" and "dns"
    leaving: asyncio.Event = field(default_factory=asyncio.Event)  # set: the process is to end
    tokens: AgentTokens = field(default_factory=AgentTokens)  # of this agent itself
    audit: Audit = field(default_factory=Unaudited)
    limits: Limits = field(default_factory=lambda: Limits(LimitSettings(), time.monotonic))

    @property
    def callers(self) -> Callers | None:
        """None: everybody on this machine may do everything."""
        return self.role.authenticator if isinstance(self.role, ServerParts) else self.role

    @property
    def default_policy(self) -> str:
        """Of access control, where no rule matches."""
        callers = self.callers
        return "deny" if callers and not callers.default_allow else "allow"

    async def admit(self, secret: str, judge: Judge) -> Caller:
        """An agent first asks the servers what the token may do. Raises NoServers, NotReady, as `judge`."""
        if isinstance(self.role, ServerParts):
            return await self.role.admission.admit(judge)
        await self.role.ask(secret)
        return judge(self.log.view())

    @property
    def is_server(self) -> bool:
        return isinstance(self.role, ServerParts)

    @property
    def server(self) -> ServerParts:
        if not isinstance(self.role, ServerParts):
            raise InvariantBroken("an agent serves a route that only servers can")
        return self.role

    @property
    def datacenter(self) -> str:
        return self.agent.node.datacenter


def keeps_all(_row: Row) -> bool:
    """What `?filter=` says where there is none."""
    return True


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """One look at a State. Handlers of reads are pure: they may be repeated when something moves."""

    state: State
    query: Query
    name: str  # the last segment of the path, where the route has one
    parts: Parts
    caller: Caller
    read_filter: ReadFilter  # of lists: keeps what the caller may read
    keeps: Callable[[Row], bool] = keeps_all  # `?filter=`, asked about rows as they are answered
    body: bytes = b""  # of a read by POST

    @property
    def node(self) -> str:
        """Where the request was made (AGENT_NODE)."""
        return self.query.text(AGENT_NODE) or self.parts.agent.node.name

    def needed(self, message: str) -> str:
        """The name. Raises BadRequest with Consul's text for an empty one."""
        if not self.name:
            raise BadRequest(message)
        return self.name


@dataclass(frozen=True, slots=True)
class Answer:
    """What a read found. `body` becomes JSON, or is sent as it is when `content_type` is set."""

    body: Any
    index: int
    keys: tuple[WatchKey, ...]
    content_type: str = ""
    exact: bool = False  # the index has no order: any other one has moved
    missing: str | None = None  # 404 with this text, and the index all the same
    headers: Mapping[str, str] = field(default_factory=dict)


def answer(found: Read[Any], body: Any) -> Answer:
    """`body` was made of the rows of `found`."""
    return Answer(body, found.index, found.keys)


@dataclass(frozen=True, slots=True)
class Call:
    """One request that acts, or asks the agent."""

    query: Query
    name: str
    headers: Mapping[str, str]
    body: bytes
    parts: Parts
    caller: Caller
    read_filter: ReadFilter  # of lists: keeps what the caller may read
    upload: AsyncIterator[bytes] | None = None  # the body of a route that takes it in blocks
    keeps: Callable[[Row], bool] = keeps_all  # as in Reading
    source: str = ""  # whom limits count it to
    is_from_here: bool = False  # asked by a program of this machine (`origin`)
    is_current: bool = False  # the server has caught up with the leader for this request

    @property
    def node(self) -> str:
        """Where the request was made (AGENT_NODE)."""
        return self.query.text(AGENT_NODE) or self.parts.agent.node.name

    def needed(self, message: str) -> str:
        """The name. Raises BadRequest with Consul's text for an empty one."""
        if not self.name:
            raise BadRequest(message)
        return self.name

    def json(self, value: object, headers: Mapping[str, str] | None = None) -> Reply:
        return json_reply(value, pretty=self.query.flag("pretty"), headers=headers)


ReadHandler: TypeAlias = Callable[[ReadRequest], Answer]
CallHandler: TypeAlias = Callable[[Call], Awaitable[Reply]]
