"""How a registry process runs: what its command line, or a test, decides."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path

from ..audit.settings import AuditSettings
from ..backup.snapshot_saver import Schedule
from ..dns.settings import DnsSettings
from ..host import LOOPBACK
from ..identity.management import ManagementToken
from ..identity.server_files import ServerFiles
from ..limits.settings import LimitSettings
from ..liveness.limits import PATIENCE_DEFAULT, AgentTimeouts
from ..local_services.definitions import NO_DEFINITIONS, DefinitionPaths
from ..local_services.scripts import ScriptPolicy
from ..ui.settings import DEFAULT_UI, UiSettings
from .cluster_init import OwnKeys


@dataclass(frozen=True, slots=True)
class AclSettings:
    """Access control: what is decided where no rule matches, and the operator's own token, if any."""

    default_allow: bool = False
    management: ManagementToken | None = None
    key_list_policy: bool = False  # reading many keys at once takes the right to list them


@dataclass(frozen=True, slots=True)
class SocketSettings:
    """A Unix socket. The id -1 leaves the owner as it is."""

    path: Path
    mode: int = 0o660
    user: int = -1
    group: int = -1


@dataclass(frozen=True, slots=True)
class ListenerSettings:
    """Where the API is served without TLS, besides loopback."""

    plain: tuple[tuple[str, int], ...] = ()  # IP addresses with their ports
    plain_hosts: tuple[str, ...] = ()  # the names by which callers reach them, in lower case
    socket: SocketSettings | None = None


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """What a member of a cluster has besides; hosts are without port, ports may be 0 for free ones."""

    bind: str  # where the other servers are listened to
    server_port: int
    advertise: str  # where all others reach this machine
    client_address: str  # where sidecars (gRPC) and clients (HTTPS) are listened to
    https_port: int
    files: ServerFiles
    bootstrap_expect: int
    retry_join: tuple[str, ...]
    own: OwnKeys | None = None  # None: the operator gave the certificates


@dataclass(frozen=True, slots=True)
class ServerSettings:
    """How a registry process runs. Ports may be 0 for free ones."""

    data_dir: Path | None
    http_port: int
    grpc_port: int
    datacenter: str
    node_name: str  # "" keeps the data directory's, or takes the machine's
    leaf_ttl: timedelta | None  # None keeps what the CA goes by
    default_allow: bool
    operator_key_file: Path | None = None  # what seals the CA's key; None: see ca/operator_key.py
    cluster: ClusterSettings | None = None  # None: everything on this machine, on loopback
    acl: AclSettings | None = None  # None: everybody may do everything
    dns: DnsSettings | None = None  # None: DNS is not answered
    scripts: ScriptPolicy = ScriptPolicy.OFF  # whether checks may run programs on this machine
    agent_port: int = 0  # where agents are listened to
    agent_timeouts: AgentTimeouts = PATIENCE_DEFAULT  # with agents that are not heard
    consensus: str = ""  # URL of the etcd that keeps the log (replica/etcd/address.py); "": Raft
    audit: AuditSettings | None = None  # None: nobody writes down who did what
    definitions: DefinitionPaths = NO_DEFINITIONS  # services and checks of this machine
    limits: LimitSettings = field(default_factory=LimitSettings)
    loopback: str = LOOPBACK  # where HTTP is listened to, and without a cluster DNS
    node_id: str = ""  # without a cluster; "" keeps the data directory's, or makes one
    node_meta: Mapping[str, str] = field(default_factory=dict)
    cluster_id: str = ""  # at the first start; "" makes one
    snapshots: Schedule | None = None  # None: only when somebody asks for one
    peering: bool = True  # False: no tokens, no streams
    peering_port: int = 0  # where mesh gateways lead the servers of peers
    ui: UiSettings = DEFAULT_UI
    listeners: ListenerSettings = field(default_factory=ListenerSettings)
    xds_port: int | None = -1  # -1: xDS is not served; None: the usual port, or else a free one
