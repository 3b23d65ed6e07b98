"""The types of handlers. Reads turn a `ReadRequest` into a `ReadResult`; others a `Call` into a `Reply`."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct

from weft.identity.credential import Credential
from weft.kernel.clock import Clock
from weft.kernel.errors import InvariantBroken
from weft.kernel.pacing import LoopLag

from ...acl.caller import Caller, ReadFilter
from ...audit.log import Audit, NullAudit
from ...catalog.state import Read, State, WatchKey
from ...filter.expression import Row
from ...identity.admission import Admission, Authenticate
from ...identity.agent_tokens import AgentTokens
from ...identity.authenticator import Authenticator, Callers, RemoteTokenLookup
from ...identity.machine_access import MachineAccess
from ...limits.guard import Limits
from ...limits.settings import LimitSettings
from ...local_services.definitions import DefinitionFiles
from ...local_services.registrations import LocalServices
from ...local_services.runner import CheckRunner
from ...replica.port import Log
from ...replica.writer import Entropy, Writer
from .errors import BadRequest
from .query import Query
from .request_token import RequestToken
from .respond import Reply, json_reply

if TYPE_CHECKING:  # an agent does not load these
    from ...backup.restore import Restorer
    from ...backup.snapshot_saver import SnapshotSaver
    from ...changes.warnings import FindGaps
    from ...cluster.cluster_info import ClusterInfo
    from ...cluster.forward import LeaderClient
    from ...cluster.rivals import Rivals
    from ...cluster.secrets_manager import SecretsManager
    from ...cluster.servers import Members
    from ...cluster.session_timers import SessionTimers
    from ...dns.resolver import DnsResolver
    from ...identity.certificate_keys import CertificateKeys
    from ...identity.enroller import Enroller
    from ...identity.external_ca import ExternalCa
    from ...identity.key_sets import KeySets
    from ...identity.oidc_providers import OidcProviders
    from ...identity.provider_checks import ProviderChecks
    from ...identity.server_access import ServerAccess
    from ...identity.server_tls import ServerTls
    from ...identity.service_leaves import ServiceLeaves
    from ...liveness.leases import LeaseTable
    from ...observe.aggregator import Aggregator
    from ...observe.proxies import Proxies
    from ...observe.scrape_targets import ScrapedApplications
    from ...observe.seen_calls import SeenCalls
    from ...observe.taps import TapHub
    from ...peering.links import PeerLinks
    from ...push.pusher import Pusher
    from ...rollouts.canary.runner import Canaries
    from ...rollouts.experiments.injections import Injections
    from ...rollouts.watch.runner import Watches
    from ...root_rotation.steps import RootRotation
    from ...ui.prometheus import Prometheus
    from ..review import Review

AGENT_NODE = "agent-node"
"""The query parameter in which an agent names its node. Any client can send it, so it grants no right."""


class Minter(Protocol):
    """Issues credentials for service instances. See `identity.credentials`."""

    async def mint(self, instance_key: str, accessor_id: str) -> Credential: ...

    async def hand_over(self, instance_key: str, digest: bytes, accessor_id: str) -> None: ...


@dataclass(frozen=True, slots=True)
class ServerDependencies:
    """The components that only a server has. Agents forward the routes that need them."""

    tls: ServerTls
    admission: Admission
    access: ServerAccess
    leaves: ServiceLeaves
    external_ca: ExternalCa
    certificate_keys: CertificateKeys
    session_timers: SessionTimers
    aggregator: Aggregator
    tap_hub: TapHub
    scraped_applications: ScrapedApplications
    canaries: Canaries
    watches: Watches
    seen_calls: SeenCalls
    injections: Injections
    proxies: Proxies
    pusher: Pusher
    lag: LoopLag
    leases: LeaseTable
    peer_links: PeerLinks
    restorer: Restorer
    enroller: Enroller
    secrets: SecretsManager
    root_rotation: RootRotation
    cluster_info: ClusterInfo
    rivals: Rivals
    dns: DnsResolver  # answers on behalf of agents
    key_sets: KeySets  # the signing keys of auth methods
    provider_checks: ProviderChecks
    oidc: OidcProviders
    find_xds_gaps: FindGaps
    is_dev: bool  # the process is `weft dev`
    members: Members | None  # None with etcd, which manages its own members
    authenticator: Authenticator | None  # None without ACLs
    to_leader: LeaderClient | None  # None in `weft dev`
    saver: SnapshotSaver | None  # None without scheduled snapshots
    prometheus: Prometheus | None  # None without a metrics proxy
    data_dir: Path | None = None  # None without a disk


@dataclass(frozen=True, slots=True)
class Dependencies:
    """The components that handlers use, in both servers and agents."""

    role: ServerDependencies | RemoteTokenLookup  # on a server, and on an agent
    log: Log
    writer: Writer
    agent: LocalServices
    runner: CheckRunner
    credentials: Minter
    definitions: DefinitionFiles  # this machine's service definitions
    clock: Clock
    random: Callable[[], float]  # returns a random number in [0, 1)
    entropy: Entropy
    default_allow: bool  # the decision if no intention matches
    key_list_policy: bool = False  # if true, a recursive KV read needs key:list
    xds_port: Callable[[], int] = lambda: -1  # -1: xDS is not served
    listeners: Callable[[], Mapping[str, str]] = dict  # HOST:PORT of "http", "https" and "dns"
    shutdown_requested: asyncio.Event = field(default_factory=asyncio.Event)  # set to stop the process
    tokens: AgentTokens = field(default_factory=AgentTokens)  # this agent's own tokens
    machine: MachineAccess = field(default_factory=MachineAccess)
    audit: Audit = field(default_factory=NullAudit)
    limits: Limits = field(default_factory=lambda: Limits(LimitSettings(), time.monotonic))
    callers: Callers | None = field(init=False)  # None if ACLs are off: every local client may do everything

    def __post_init__(self) -> None:
        role = self.role
        callers = role.authenticator if isinstance(role, ServerDependencies) else role
        object.__setattr__(self, "callers", callers)

    @property
    def default_policy(self) -> str:
        """The ACL decision if no rule matches."""
        callers = self.callers
        return "deny" if callers and not callers.default_allow else "allow"

    async def admit(self, secret: str, authorize: Authenticate) -> Caller:
        """Resolves and checks the caller with the callback, and returns the caller. An agent first
        fetches the token's rights from the servers. Raises NoServers, NotReady and the callback's errors."""
        if isinstance(self.role, ServerDependencies):
            return await self.role.admission.admit(authorize)
        await self.role.refresh(secret)
        return authorize(self.log.view())

    @property
    def is_server(self) -> bool:
        return isinstance(self.role, ServerDependencies)

    @property
    def server(self) -> ServerDependencies:
        if not isinstance(self.role, ServerDependencies):
            raise InvariantBroken("a server-only route was called on an agent")
        return self.role

    @property
    def datacenter(self) -> str:
        return self.agent.node.datacenter


def match_all(_row: Row) -> bool:
    return True


class ReadRequest(Struct, frozen=True):
    """The argument of a read handler. Read handlers are pure, because a blocking query repeats them."""

    state: State
    query: Query
    name: str  # the path's parameter, if the route has one
    parts: Dependencies
    caller: Caller
    read_filter: ReadFilter  # drops the rows that the caller may not read
    matches: Callable[[Row], bool] = match_all  # `?filter=`, applied to each row's JSON
    body: bytes = b""  # only a read by POST has a body

    @property
    def node(self) -> str:
        """The node whose agent or server first received the request."""
        return self.query.text(AGENT_NODE) or self.parts.agent.node.name

    def require_name(self, message: str) -> str:
        if not self.name:
            raise BadRequest(message)
        return self.name


class ReadResult(Struct, frozen=True):
    """The result of a read. `body` is encoded as JSON unless `content_type` is set."""

    body: Any
    index: int
    keys: tuple[WatchKey, ...]
    content_type: str = ""
    exact: bool = False  # if true, the index is a hash, so any different value means a change
    missing: str | None = None  # if set, the response is a 404 with this text, and still has the index
    headers: Mapping[str, str] = {}


def read_result(read: Read[Any], body: Any) -> ReadResult:
    return ReadResult(body, read.index, read.keys)


class Call(Struct, frozen=True):
    """The argument of every handler that is not a pure read of the state."""

    query: Query
    name: str
    headers: Mapping[str, str]
    body: bytes
    parts: Dependencies
    caller: Caller
    read_filter: ReadFilter  # drops the rows that the caller may not read
    upload: AsyncIterator[bytes] | None = None  # the streamed body of an UPLOAD route
    matches: Callable[[Row], bool] = match_all  # `?filter=`, applied to each row's JSON
    source: str = ""  # the client's address, as the key for per-client limits
    is_local: bool = False  # the client is a program on this machine
    is_current: bool = False  # the server has caught up with the leader for this request
    token: RequestToken = RequestToken()
    review: Review | None = None  # on a `reviewed` route

    @property
    def node(self) -> str:
        """The node whose agent or server first received the request."""
        return self.query.text(AGENT_NODE) or self.parts.agent.node.name

    def require_name(self, message: str) -> str:
        if not self.name:
            raise BadRequest(message)
        return self.name

    def json(self, value: object, headers: Mapping[str, str] | None = None) -> Reply:
        return json_reply(value, pretty=self.query.flag("pretty"), headers=headers)


type ReadHandler = Callable[[ReadRequest], ReadResult]
type CallHandler = Callable[[Call], Awaitable[Reply]]
