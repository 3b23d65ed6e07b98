"""The HTTP API's answers on intentions, their decisions, and what the measured calls say about them."""

from typing import Annotated, NotRequired, TypedDict

from . import Json, Schema, Time
from .marks import AS_SENT

_Default = Annotated[str, "Always `default`."]


class Intention(TypedDict):
    ID: Annotated[str, "Read-only."]
    SourceName: Annotated[str, "A service, or `*`."]
    DestinationName: Annotated[str, "A service, or `*`."]
    SourcePeer: NotRequired[Annotated[str, "The caller's cluster."]]
    SourceSamenessGroup: NotRequired[Annotated[str, "The caller is in any member of this group."]]
    Action: Annotated[str, "`allow` or `deny`. It is empty if there are `Permissions`."]
    Permissions: NotRequired[
        Annotated[list[Json], Schema("Permission[]"), AS_SENT, "The first that matches a request decides."]
    ]
    Description: str
    Meta: dict[str, str] | None
    SourceNS: _Default
    SourcePartition: _Default
    DestinationNS: _Default
    DestinationPartition: _Default
    SourceType: Annotated[str, "Always `consul`."]
    Precedence: Annotated[int, "Read-only."]
    CreateIndex: Annotated[int, "Read-only."]
    ModifyIndex: Annotated[int, "Read-only."]
    CreatedAt: Annotated[Time, "Read-only."]
    UpdatedAt: Annotated[Time, "Read-only."]


class Created(TypedDict):
    ID: str


class IntentionCheck(TypedDict):
    Allowed: bool
    Notes: NotRequired[Annotated[list[str], "What else decides about the call."]]


class RemainingAccess(TypedDict):
    Text: Annotated[str, "Names up to 8 allowed calls, and what allows them. It is empty if there is none."]


class ConnectionDecision(TypedDict):
    Authorized: bool
    Reason: str


class Pair(TypedDict):
    Source: str
    Destination: str


class Effect(Pair):
    Requests: Annotated[int, "The calls in the last hour."]
    Open: Annotated[int, "The open connections."]
    Effect: Annotated[str, Schema("enum(allow,deny,permissions,touched)")]
    Text: NotRequired[Annotated[str, "The same as a sentence."]]


class Coverage(TypedDict):
    Since: Annotated[Time, "The period that the metrics cover."]
    Until: Annotated[Time, "The period that the metrics cover."]
    LeftOut: Annotated[int, "The calls that are missing. It is 0 without `service:read` on all services."]
    Notes: Annotated[list[str], "What else the metrics lack."]


class Preview(TypedDict):
    """What to show before a write."""

    Findings: list[str]
    ID: Annotated[str, "Give it to the write as `shown`."]


class IntentionPreview(Coverage):
    Preview: NotRequired[Preview]
    Summary: str
    Warnings: Annotated[list[str], "The denies and guards that the change would remove."]
    WouldDeny: Annotated[int, "Calls."]
    WouldAllow: Annotated[int, "Calls."]
    Undecided: Annotated[int, "Calls that are left to permissions."]
    WouldCut: Annotated[int, "Open connections."]
    Pairs: Annotated[int, "The number of edges."]
    Edges: Annotated[list[Effect], "At most 100."]


class LearnedCall(Pair):
    Audited: Annotated[int, "The calls that only the audit mode let pass."]
    LastSeen: Time


class LearnedMethods(Pair):
    Methods: Annotated[
        list[str], "The only gRPC methods that the entries allow. Empty if there is an obstacle."
    ]
    Obstacle: Annotated[str, "Why the caller keeps all methods."]


class LearnedIntentions(TypedDict):
    Entries: Annotated[
        list[Json], Schema("ConfigEntry[]"), "They admit the callers that were seen, and deny all others."
    ]
    Calls: list[LearnedCall]
    Failovers: NotRequired[Annotated[list[Pair], "Calls that a failover would make."]]
    Methods: NotRequired[list[LearnedMethods]]
    Unused: Annotated[list[Pair], "Intentions without a call."]
    Notes: list[str]


class UnconfirmedPlace(TypedDict):
    """A place that may still grant what has been taken away."""

    Kind: Annotated[str, "`proxy`, `agent` or `peer`."]
    Name: Annotated[str, "An instance key, a node or a peer."]
    Reason: str
    Remedy: Annotated[str, "The command that removes it, if it is gone for good. It may be empty."]


class Enforcement(TypedDict):
    """The change is in force in this cluster if `Unconfirmed` is empty and `HasHidden` is false."""

    Unconfirmed: list[UnconfirmedPlace]
    HasHidden: Annotated[bool, "A place that the token may not read has not confirmed."]
    Services: Annotated[list[str], "The services that were checked. To ask again, give these as `service`."]
    IsRegistered: Annotated[bool, "The servers still list the instance that `deregistered` names."]
    IsRunning: Annotated[bool, "That instance may have a proxy that runs, and holds a certificate."]
    IsDeleted: NotRequired[
        Annotated[bool, "The servers remember the deletion of that instance, or of the `entry`."]
    ]
    Peers: Annotated[list[str], "The peers whose servers have the revocations. Their proxies are not asked."]
