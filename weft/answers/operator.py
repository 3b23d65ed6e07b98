"""The HTTP API's answers on servers, joined agents, the certificate authority, secrets and backups."""

from typing import Annotated, Literal, NotRequired, TypedDict

from . import Duration, Schema, Time
from .marks import Default

CA_PROVIDER = "consul"  # clients know the built-in CA by this name
CA_KEY_TYPE = "ec"
CA_KEY_BITS = 256
MinQuorum = Annotated[
    int, "The fewest voters that a cleanup leaves, counting new servers that have caught up."
]
CsrRate = Annotated[int, "0 means no limit."]


class Autopilot(TypedDict):
    CleanupDeadServers: bool
    LastContactThreshold: Annotated[Duration, "A server is unhealthy after this time without contact."]
    MaxTrailingLogs: Annotated[int, "A server is unhealthy if it lacks more entries."]
    MinQuorum: MinQuorum
    ServerStabilizationTime: Annotated[Duration, "How long a new server must be healthy before it votes."]
    RedundancyZoneTag: Annotated[str, "Ignored."]
    UpgradeVersionTag: Annotated[str, "Ignored."]
    DisableUpgradeMigration: Annotated[bool, "Ignored."]
    CreateIndex: int
    ModifyIndex: int


class CaSettings(TypedDict):
    LeafCertTTL: Duration
    RootCertTTL: Duration
    CSRMaxPerSecond: CsrRate
    PrivateKeyType: Annotated[str, "Only `ec`.", Default(CA_KEY_TYPE)]
    PrivateKeyBits: Annotated[int, "Only 256.", Default(CA_KEY_BITS)]


class CaConfiguration(TypedDict):
    Provider: Annotated[str, "Only `consul`, the built-in CA.", Default(CA_PROVIDER)]
    Config: CaSettings
    State: Annotated[
        dict[str, str],
        "Read-only. The phase in `Rotation`, and what it waits for. With an external CA also "
        "`ExternalChain` (`active` or `lapsed`), `ExternalChainEndsAt`, `SelfSignedFallbackAt` and "
        "`PendingRequest`.",
    ]
    ForceWithoutCrossSigning: Annotated[bool, "Only false."]
    CreateIndex: int
    ModifyIndex: int


class Disk(TypedDict):
    Path: str
    Free: Annotated[int, "In bytes."]
    Total: Annotated[int, "In bytes."]


class Load(TypedDict):
    Proxies: int
    ProxiesMax: int
    ConvergenceSeconds: float
    LoopLagSeconds: float


class Trouble(TypedDict):
    Node: str
    Process: Annotated[str, Schema("enum(server,agent,sidecar,gateway)")]
    Instance: Annotated[str, "Of a sidecar or a gateway."]
    Part: Annotated[
        str,
        "One of `disk`, `log`, `resolver`, `replica`, `etcd`, `jwks`, `task` and `process`. Later versions "
        "may add more.",
    ]
    Fault: Annotated[
        str, "One of `slow`, `behind`, `failing`, `full` and `hung`. Later versions may add more."
    ]
    Subject: Annotated[
        str, "A directory, the name that was looked up, a JWT provider, or a task and its error."
    ]


class KnownServer(TypedDict):
    Node: str
    Address: str
    Alive: bool


class Condition(TypedDict):
    ClusterID: str
    Datacenter: str
    ServerCAPEM: str
    Engine: Literal["raft", "etcd"]
    HasOwnKeys: Annotated[bool, "Its data directory holds `servers.join`."]
    Term: int
    LastIndex: int
    SecretsIndex: int
    ManagementTokenIndex: int
    LogTime: Time
    Disk: Disk | None
    Load: Load
    Troubles: Annotated[
        list[Trouble], "Those of this server, and of the agents and proxies that are connected to it."
    ]
    Servers: list[KnownServer]


class RaftServer(TypedDict):
    ID: str
    Node: str
    Address: str
    ProtocolVersion: str
    Leader: bool
    Voter: bool
    LastIndex: int


class RaftConfiguration(TypedDict):
    Servers: list[RaftServer]
    Index: Annotated[int, "Always 0. The header has the index."]


class Transferred(TypedDict):
    Success: bool


class ServerHealth(TypedDict):
    ID: str
    Name: str
    Address: str
    Version: str
    Leader: bool
    Voter: bool
    Healthy: bool
    LastContact: Duration
    LastTerm: int
    LastIndex: int
    StableSince: Time


class SerfHealth(ServerHealth):
    SerfStatus: Literal["alive", "failed"]


class AutopilotHealth(TypedDict):
    Healthy: bool
    FailureTolerance: Annotated[int, "The number of servers that may fail."]
    Servers: list[SerfHealth]


class ServerState(ServerHealth):
    NodeStatus: Literal["alive", "failed"]
    Status: Literal["leader", "voter", "non-voter"]
    NodeType: str
    ReadReplica: bool
    Meta: dict[str, str]


class AutopilotState(TypedDict):
    Healthy: bool
    FailureTolerance: int
    OptimisticFailureTolerance: int
    Leader: str
    Voters: list[str]
    Servers: Annotated[dict[str, ServerState], "By id."]


class Counts(TypedDict):
    Nodes: int
    Services: int
    ServiceInstances: int
    BillableServiceInstances: Annotated[int, "Without proxies, gateways and servers."]
    ConnectServiceInstances: Annotated[dict[str, int], "By kind."]


class Usage(TypedDict):
    Usage: Annotated[dict[str, Counts], "By datacenter."]
    Index: int
    KnownLeader: bool


class JoinToken(TypedDict):
    Token: NotRequired[Annotated[str, "The line for the machine that joins."]]
    ID: str
    Node: str
    NodePrefix: str
    Description: str
    Services: Annotated[list[str], "The allowlist that a machine gets by joining."]
    RedeemedBy: Annotated[str, "The node that has used it."]
    Reusable: bool
    Server: bool
    Valid: bool
    CreateTime: Time
    ExpirationTime: Time
    CreateIndex: int
    ModifyIndex: int


class JoinedAgent(TypedDict):
    Node: str
    JoinToken: str
    AccessorID: str
    Joined: Time
    CertificateEnds: Time
    SilentSince: Annotated[str, "Empty while it holds its lease."]
    Ephemeral: bool
    Left: Annotated[bool, "This ephemeral node was removed. Its certificate still lets it return."]
    CertificateSerials: list[str]
    CreateIndex: int
    ModifyIndex: int


class ExternalChain(TypedDict):
    """An external CA's chain for the key of a root. The mesh does not trust these certificates."""

    Subject: Annotated[str, "Names as in RFC 4514."]
    Issuer: Annotated[str, "Names as in RFC 4514."]
    Root: Annotated[str, "Names as in RFC 4514."]
    NotAfter: Annotated[Time, "The earliest expiry in the chain."]
    Certs: Annotated[list[str], "PEM, from the mesh's CA upwards."]


class Chained(TypedDict):
    ExternalChain: NotRequired[ExternalChain]


class Root(Chained):
    ID: str
    Name: str
    SigningKeyID: str
    ExternalTrustDomain: str
    PrivateKeyType: str
    RootCert: Annotated[str, "PEM."]
    IntermediateCerts: Annotated[list[str], "Its cross-signatures."]
    Active: Annotated[bool, "It signs new certificates."]
    SerialNumber: Annotated[int, Schema("uint64")]
    NotBefore: Time
    NotAfter: Time
    PrivateKeyBits: int
    CreateIndex: int
    ModifyIndex: int


class Roots(TypedDict):
    ActiveRootID: str
    TrustDomain: str
    Roots: list[Root]


class CaRequest(TypedDict):
    CSR: Annotated[str, "PEM."]
    Subject: str
    TrustDomain: str


class CaChange(Chained):
    Changed: bool
    ActiveRootID: str


class Leaf(TypedDict):
    ExternalCertPEM: NotRequired[
        Annotated[str, "The leaf with the external chain, without its root. For verifiers outside the mesh."]
    ]
    Service: str
    SerialNumber: str
    CertPEM: str
    PrivateKeyPEM: str
    ServiceURI: Annotated[str, "The SPIFFE id."]
    ValidAfter: Time
    ValidBefore: Time
    CreateIndex: int
    ModifyIndex: int


class NamedSecret(TypedDict):
    Kind: str
    Name: str
    Description: str


class Restored(TypedDict):
    Known: Annotated[bool, "Whether the server could compare with the state before."]
    Count: Annotated[int, "How many revoked secrets work again."]
    Revived: Annotated[list[NamedSecret], "Those secrets. Each list has 10,000 items at most."]
    StillRevoked: Annotated[list[NamedSecret], "The snapshot's secrets that stay revoked."]
    Widened: Annotated[list[str], "The access that the restore has opened."]
    Lost: Annotated[list[NamedSecret], "The tokens, join tokens, agents and instances that it did not keep."]
    ReplacedFile: Annotated[str, "The snapshot of the replaced state, on `Server`. Empty if there is none."]
    Server: Annotated[str, "The node name of the server that ran the restore."]


class LastBackup(TypedDict):
    Time: Annotated[Time | None, "Null if there was none."]
    Kind: Annotated[str, "`backup` or `scheduled`."]
    Index: int
    Node: str


class Secrets(TypedDict):
    Generation: Annotated[int, "It rises with each rotation."]
    OperatorKey: Annotated[str, "The key's fingerprint."]
    ManagementAccessorID: str
    SealedByOlderKeys: Annotated[int, "The number of secrets that still wait for the new key."]


class ServerRoots(TypedDict):
    Changed: Annotated[bool, "False if the step was taken before."]
    ServerCAPEM: Annotated[str, "The content of `ca.pem`: the roots to trust from now on, oldest first."]


class ClusterKeys(TypedDict):
    """The format of `servers.join`."""

    Version: int
    Generation: int
    AdmitsFrom: int
    Datacenter: str
    ServerCAPEM: str
    OperatorKey: str
    ManagementToken: str
    ServerCAKeyPEM: Annotated[str, "Empty if the servers use certificates of your own."]
    Servers: list[str]
    RetiredOperatorKeys: list[str]
    RevokedAccessors: list[str]
    NextServerCAKeyPEM: NotRequired[Annotated[str, "Only while the servers' root is rotated."]]
    ServerCAGeneration: NotRequired[
        Annotated[int, "From version 2, which the first rotation of that root brings."]
    ]
    FormerServerCAKeyPEMs: NotRequired[Annotated[list[str], "From version 2. They open older snapshots."]]


INLINE = (CaSettings, Load, KnownServer, RaftServer, SerfHealth, Root, NamedSecret, Chained)


class Machine(TypedDict):
    """An agent that has joined or a server, with the services that it may run."""

    Node: str
    Server: bool
    Services: Annotated[list[str], "Names of services, and `KIND/NAME` for gateways."]
    ModifyIndex: int


class MachineChange(Machine):
    Changed: bool
    Revoked: Annotated[list[str], "The keys of the instances that were deregistered."]
    WorkingTokens: Annotated[list[str], "The accessor ids of the tokens with which those can register again."]
    Unknown: Annotated[list[str], "The names of `Remove` that the allowlist has not had lately."]
