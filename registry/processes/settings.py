"""The settings of a server."""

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
from ..liveness.limits import DEFAULT_TIMEOUTS, AgentTimeouts
from ..local_services.definitions import NO_DEFINITIONS, DefinitionPaths
from ..local_services.scripts import ScriptPolicy
from ..ui.settings import DEFAULT_UI, UiSettings
from .cluster_init import ManagedKeys
from .listener_settings import ListenerSettings


@dataclass(frozen=True, slots=True)
class AclSettings:
    """ACL settings. `default_allow` applies if no rule matches. `management` is the operator's token."""

    default_allow: bool = False
    management: ManagementToken | None = None
    key_list_policy: bool = False  # if True, listing KV keys requires the `list` permission


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The additional settings of a cluster member. Hosts have no port, and port 0 picks a free one."""

    bind: str  # the bind address for other servers
    server_port: int
    advertise: str  # where all others reach this machine
    client_address: str  # the bind address for sidecars (gRPC) and clients (HTTPS)
    https_port: int
    files: ServerFiles
    bootstrap_expect: int
    retry_join: tuple[str, ...]
    own: ManagedKeys | None = None  # the self-managed key files; None if the operator supplies certificates


@dataclass(frozen=True, slots=True)
class ServerSettings:
    data_dir: Path | None
    http_port: int
    grpc_port: int
    datacenter: str
    node_name: str  # if empty, the server uses its stored name, or else the host name
    leaf_ttl: timedelta | None  # None keeps the CA's current setting
    default_allow: bool
    # The file with the key that encrypts the CA's key. If None, ca/operator_key.py looks elsewhere.
    operator_key_file: Path | None = None
    cluster: ClusterSettings | None = None  # None runs a single server on loopback
    acl: AclSettings | None = None  # None disables access control
    dns: DnsSettings | None = None  # None: DNS is not answered
    scripts: ScriptPolicy = ScriptPolicy.OFF  # whether checks may run programs on this machine
    agent_port: int = 0
    agent_timeouts: AgentTimeouts = DEFAULT_TIMEOUTS  # how long agents may be silent
    consensus: str = ""  # the URL of an etcd that stores the log (replica/etcd/address.py); empty for Raft
    audit: AuditSettings | None = None  # None disables the audit log
    definitions: DefinitionPaths = NO_DEFINITIONS  # services and checks of this machine
    limits: LimitSettings = field(default_factory=LimitSettings)
    loopback: str = LOOPBACK  # the bind address of HTTP, and of DNS if there is no cluster
    node_id: str = ""  # ignored in a cluster; if empty, the stored id or a new one is used
    node_meta: Mapping[str, str] = field(default_factory=dict)
    cluster_id: str = ""  # used only at the first start; if empty, an id is generated
    snapshots: Schedule | None = None  # None disables scheduled snapshots
    peering: bool = True  # False disables peering tokens and streams
    peering_port: int = 0  # for peers that connect through mesh gateways
    ui: UiSettings = DEFAULT_UI
    listeners: ListenerSettings = field(default_factory=ListenerSettings)
    xds_port: int | None = -1  # -1 disables xDS; None picks the default port, or a free one if that is taken
