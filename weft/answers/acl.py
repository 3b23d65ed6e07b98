"""The HTTP API's answers on ACL tokens, policies, roles and logins.

They include what those hold, and the roles that clusters share.
"""

from typing import Annotated, NotRequired, TypedDict

from . import Duration, Json, Schema, Time
from .marks import NEEDED, Limit, Reading

_ReadOnlyIndex = Annotated[int, "Read-only."]
_Datacenters = Annotated[list[str], "Where it applies. Empty means everywhere."]
_ServerId = Annotated[str, "The server sets it."]
_UniqueName = Annotated[str, "Unique. An update without one keeps it."]


class Link(TypedDict):
    """A policy or role. A request gives `ID` or `Name`."""

    ID: str
    Name: str


class ServiceIdentity(TypedDict):
    ServiceName: Annotated[str, "The service to register and to act as."]
    Datacenters: NotRequired[_Datacenters]


class NodeIdentity(TypedDict):
    NodeName: str
    Datacenter: str


@Reading(ignores=("TemplateID",))
class TemplatedPolicy(TypedDict):
    TemplateName: str
    TemplateVariables: NotRequired[
        Annotated[
            dict[str, str],
            "`Name` is the service or node. Answers also have it as `name`, and the two must agree.",
        ]
    ]
    Datacenters: NotRequired[list[str]]


class Grants(TypedDict):
    """What tokens and roles have in common."""

    Policies: list[Link]
    ServiceIdentities: list[ServiceIdentity]
    NodeIdentities: list[NodeIdentity]
    TemplatedPolicies: list[TemplatedPolicy]
    SharedWith: NotRequired[Annotated[list[str], "Read-only. The peers that it is exported to."]]
    Home: NotRequired[Annotated[str, "Read-only. The peer that it is imported from."]]
    Hash: Annotated[str, "Read-only. It changes with the content."]
    CreateIndex: _ReadOnlyIndex
    ModifyIndex: _ReadOnlyIndex


class Policy(TypedDict):
    ID: _ServerId
    Name: _UniqueName
    Description: str
    Rules: NotRequired[
        Annotated[
            str,
            "HCL or JSON. An update without them erases them, unless it has the `Hash` of a listed policy.",
            Limit(None),
        ]
    ]
    Datacenters: NotRequired[_Datacenters]
    Hash: Annotated[str | None, "Read-only. It changes with the content."]
    CreateIndex: _ReadOnlyIndex
    ModifyIndex: _ReadOnlyIndex


class Role(Grants):
    ID: _ServerId
    Name: _UniqueName
    Description: str
    Rules: NotRequired[Annotated[list[str], "Read-only. The rules of an imported role, before the ceiling."]]
    Error: NotRequired[Annotated[str, "Read-only. Why the import failed."]]


class Person(TypedDict):
    Issuer: str
    Subject: str


class Login(Person):
    Name: NotRequired[
        Annotated[str, "What an OIDC provider calls the person. Only `Subject` identifies them."]
    ]
    BindingRules: Annotated[
        list[str],
        "The ids of the rules that granted the token. It is deleted if one is deleted or excludes it.",
    ]


class Runs(TypedDict):
    Node: str
    Entry: Annotated[str, "The service or gateway that the secret was made for."]
    Services: Annotated[list[str], "That entry, if the machine's allowlist has it."]
    Instances: Annotated[dict[str, str], "For agents. The entry of each instance that a credential keeps."]
    ReadsCatalog: bool
    Generations: NotRequired[
        Annotated[dict[str, int], "The generation of each listed entry's local secret, unless it is 0."]
    ]


class Token(Grants):
    AccessorID: Annotated[str, "The public id, a UUID. The server makes one by default."]
    SecretID: Annotated[
        str,
        "What clients send. The server makes one by default. "
        "Reading another token's secret needs `acl:write`.",
    ]
    Description: str
    Roles: list[Link]
    Local: Annotated[bool, "A local token never works at a peer."]
    ExpirationTime: NotRequired[Time]
    CreateTime: Annotated[Time, "Read-only."]
    AuthMethod: NotRequired[Annotated[str, "Read-only. The auth method of the login that made it."]]
    Login: NotRequired[Annotated[Login, "Read-only. What the login has verified."]]
    Runs: NotRequired[Annotated[Runs, "Read-only. What a machine's local secret may run."]]
    Ended: NotRequired[
        Annotated[bool, "Read-only. The token is gone, but credentials that it issued still work."]
    ]
    Blocked: NotRequired[Annotated[bool, "Read-only. Whether this cluster blocks the imported token."]]
    ExpandedPolicies: NotRequired[
        Annotated[
            list[Policy], "Read-only. With `expanded`. For an imported token, its rights within the ceiling."
        ]
    ]
    ExpandedRoles: NotRequired[Annotated[list[Role], "Read-only. With `expanded`."]]
    NamespaceDefaultPolicyIDs: NotRequired[Annotated[list[str] | None, "Always null."]]
    NamespaceDefaultRoleIDs: NotRequired[Annotated[list[str] | None, "Always null."]]
    AgentACLDefaultPolicy: NotRequired[Annotated[str, "Always empty."]]
    AgentACLDownPolicy: NotRequired[Annotated[str, "Always empty."]]
    ResolvedByAgent: NotRequired[Annotated[str, "Always empty."]]


class BootstrapToken(Token):
    ID: Annotated[str, "The same as `SecretID`."]


@Reading(lacks=("Allow",))
class Authorization(TypedDict):
    Resource: Annotated[str, "Such as `service`, `key` or `operator`.", NEEDED]
    Segment: Annotated[str, "The name of the service, key or other object."]
    Access: Annotated[str, Schema("enum(read,list,write)"), NEEDED]
    Allow: Annotated[bool, "Only in the answer."]


class PolicyTemplate(TypedDict):
    TemplateName: str
    Description: str
    Schema: Annotated[str, "The JSON Schema of its variables."]
    Template: Annotated[str, "Its rules."]


class AuthMethod(TypedDict):
    Name: str
    Type: Annotated[str, "`jwt` or `oidc`."]
    DisplayName: str
    Description: str
    MaxTokenTTL: NotRequired[
        Annotated[
            Duration,
            "The life of its tokens. `0s` means no expiry, and is the default for `jwt`. For `oidc` the "
            "default is 8 hours, but an update leaves a stored `0s`.",
        ]
    ]
    DefaultTokenTTL: NotRequired[
        Annotated[Duration, "Only in the answer, in place of a `MaxTokenTTL` that the server has chosen."]
    ]
    TokenLocality: Annotated[str, "`local`, the default, or `global`. Only global tokens work at peers."]
    Config: NotRequired[
        Annotated[
            Json,
            "For `jwt`, give `JWTValidationPubKeys`, `JWKSURL` or `OIDCDiscoveryURL`, and `BoundAudiences`, "
            'where `["*"]` means any. The other keys are '
            "`JWKSCACert`, `OIDCDiscoveryCACert`, `JWTSupportedAlgs`, `BoundIssuer`, "
            "`ClaimMappings`, `ListClaimMappings`, `ExpirationLeeway`, `NotBeforeLeeway` and "
            "`ClockSkewLeeway`. For `oidc`, give `OIDCDiscoveryURL`, `OIDCClientID`, `OIDCClientSecret` and "
            "`AllowedRedirectURIs`. Its other keys are `OIDCDiscoveryCACert`, `OIDCScopes`, `OIDCACRValues`, "
            "`JWTSupportedAlgs`, `BoundAudiences`, `ClaimMappings`, `ListClaimMappings` and "
            "`VerboseOIDCLogging`. Keys read back as they were spelt. The secret reads as `<hidden>`, which "
            "keeps it in an update.",
        ]
    ]
    CreateIndex: _ReadOnlyIndex
    ModifyIndex: _ReadOnlyIndex


class BindingRule(TypedDict):
    ID: _ServerId
    AuthMethod: Annotated[str, "It cannot change."]
    Description: str
    Selector: Annotated[
        str,
        "A filter on the claims in `value` and `list`. Empty matches every login. A missing claim fails each "
        "test of its value, also a negated one.",
    ]
    BindType: Annotated[str, Schema("BindType")]
    BindName: Annotated[str, "What the token gets. It may hold a claim, as in `${value.team}`."]
    BindVars: NotRequired[Annotated[dict[str, str], "The variables of a templated policy."]]
    CreateIndex: _ReadOnlyIndex
    ModifyIndex: _ReadOnlyIndex


class OidcMethod(TypedDict):
    """An auth method that a sign-in page can offer."""

    Name: str
    DisplayName: str


class OidcAuthUrl(TypedDict):
    AuthURL: Annotated[str, "Where to send the browser. Its parameter `state` comes back in the redirect."]


class OidcDeviceGrant(TypedDict):
    State: Annotated[str, "For the polls."]
    UserCode: Annotated[str, "The user enters the code at this address."]
    VerificationURI: Annotated[str, "The user enters the code at this address."]
    VerificationURIComplete: Annotated[str, "The address with the code in it. It may be empty."]
    ExpiresIn: Annotated[int, "In seconds. Wait `Interval` before each poll."]
    Interval: Annotated[int, "In seconds. Wait `Interval` before each poll."]


class OidcPending(TypedDict):
    Status: Annotated[
        str, "`authorization_pending`, or `slow_down`, which adds five seconds to the interval."
    ]


class HeldToken(TypedDict):
    AccessorID: str
    Login: NotRequired[Person]
    Home: NotRequired[Annotated[str, "The peer that it is or was imported from."]]
    Blocked: NotRequired[bool]
    Ended: NotRequired[Annotated[bool, "The token is gone."]]
    ReadsSecrets: Annotated[bool, "It has `acl:write`."]
    Credentials: Annotated[list[str], "Instance keys, and `service/NAME` for a service's certificate."]
    FromElsewhere: NotRequired[
        Annotated[
            list[str], "The instances that it has registered from another machine, which still need it."
        ]
    ]
    Adopted: NotRequired[
        Annotated[list[str], "The instances that it has registered, but that belong to their machines."]
    ]
    Agent: NotRequired[Annotated[str, "The node whose agent has this token."]]
    Sessions: Annotated[list[str], "Their ids."]


class MadeObject(TypedDict):
    Kind: Annotated[str, Schema("enum(token,join-token,agent,peering-token,peering)")]
    ID: Annotated[str, "For an agent its node, and for a peering or its token the peer's name."]
    Description: str
    UsedBy: NotRequired[Annotated[str, "The last node that joined with it."]]
    Renews: NotRequired[Annotated[bool, "The peering token is for an established peering."]]


class HoldingPeer(TypedDict):
    Name: str
    TrustDomain: Annotated[str, "Empty if the peering is deleted."]
    MayHold: Annotated[bool, "It shares or shared roles with this cluster, so ask it too."]
    CutOff: Annotated[bool, "No revocation reaches it now."]


class NamedPerson(Person):
    Name: Annotated[str, "What an OIDC provider calls the person."]


class Holdings(TypedDict):
    TrustDomain: str
    Datacenter: str
    Tokens: list[HeldToken]
    Made: list[MadeObject]
    Unrecorded: Annotated[dict[str, int], "By kind, how many objects have no recorded maker."]
    UnrecordedLeaves: NotRequired[
        Annotated[str, "After a restore into new servers, why certificates may survive, and the remedies."]
    ]
    AuthMethods: Annotated[list[str], "With `subject`, the methods by which a new login may succeed."]
    Peers: list[HoldingPeer]
    People: NotRequired[
        Annotated[list[NamedPerson], "With `subject`, everybody whose login here has a token and a name."]
    ]


class ExportedRoles(TypedDict):
    Roles: list[str]
    Index: Annotated[int, "The index of this cluster's ACLs."]
    ConfirmedIndex: Annotated[int, "The peer has applied all changes up to this one."]


class ImportedRoles(TypedDict):
    Roles: list[str]
    Tokens: int
    Blocked: Annotated[list[str], "The ids of blocked tokens."]
    Ceiling: Annotated[Link | None, "Null if the policy is missing, or not valid here."]
    MaxStale: Duration
    Synced: Annotated[bool, "Whether the open stream has sent all roles and tokens."]
    LagSeconds: Annotated[float | None, "The time since the peer confirmed them."]


class RoleSharing(TypedDict):
    Peer: str
    Export: ExportedRoles
    Import: Annotated[ImportedRoles | None, "Null unless this cluster accepts the peer's roles."]
    Problems: list[str]


class Replication(TypedDict):
    Enabled: bool
    Running: bool
    SourceDatacenter: str
    ReplicationType: str
    ReplicatedIndex: int
    ReplicatedTokenIndex: int
    LastSuccess: Time
    LastError: Time
