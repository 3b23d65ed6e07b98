"""The HTTP API's answers on config entries' status, discovery chains, and the changes of `weft apply`."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict, final

from . import CLI_ONLY, Duration, Json, Schema, Time
from .intentions import Effect, Preview


class AcmeStatus(TypedDict):
    NotAfter: NotRequired[Annotated[Time, "When an ACME certificate expires."]]
    NextOrder: NotRequired[Time]
    SuggestedWindowStart: NotRequired[Annotated[Time, "When the authority asks for the renewal."]]
    SuggestedWindowEnd: NotRequired[Annotated[Time, "When the authority asks for the renewal."]]
    FailingHosts: NotRequired[
        Annotated[list[str], "The hosts that the certificate lacks, because their proof fails."]
    ]
    ForcedRenewal: NotRequired[Literal["pending", "failed"]]
    IssuedIndex: NotRequired[Annotated[int, "The index at which the certificate was stored."]]
    Ordering: NotRequired[Annotated[bool, "Whether an order runs."]]
    Attempts: NotRequired[Annotated[int, "The orders since the last success."]]
    Error: NotRequired[Annotated[str, "Why the last order failed."]]


class ConditionResource(TypedDict):
    Kind: str
    Name: str
    SectionName: str


class EntryCondition(TypedDict):
    Type: str
    Reason: str
    Message: str
    Status: Annotated[str, Schema("enum(True,False)")]
    Resource: NotRequired[ConditionResource]


class EntryStatus(AcmeStatus):
    Conditions: list[EntryCondition]


class AcmeEntry(TypedDict):
    """What the command line reads of an acme-certificate."""

    Name: str
    Hostnames: list[str]
    Status: EntryStatus


class SiteCertificate(TypedDict):
    Gateway: str
    GatewayKind: str
    Host: str
    Port: int
    Certificate: Annotated[str, "The entry that it comes from."]
    NotAfter: Annotated[str, "Empty if the host has none."]
    Ending: Annotated[bool, "It expires soon."]
    Spare: Annotated[bool, "An earlier certificate stands in."]
    Error: Annotated[str, "Why the host has no valid certificate."]


class RenewedEntry(TypedDict):
    """This entry, and the others whose certificate covers one of its hosts."""

    Name: str
    Gateways: Annotated[list[str], "The gateways that lose its old key."]


class Renewal(TypedDict):
    Renewing: list[RenewedEntry]


class Remark(TypedDict):
    Text: str
    File: NotRequired[Annotated[str, CLI_ONLY]]
    Line: NotRequired[Annotated[int, CLI_ONLY]]


class Finding(Remark):
    Kind: NotRequired[Annotated[str, "The entry."]]
    Name: NotRequired[Annotated[str, "The entry."]]
    Field: NotRequired[Annotated[str, "The path of the field."]]
    Risk: NotRequired[Annotated[str, Schema("Risk")]]


class ChainRoute(TypedDict):
    Definition: Annotated[Json, Schema("ServiceRoute")]
    NextNode: str


class ChainSplit(TypedDict):
    Definition: Annotated[Json, Schema("ServiceSplit")]
    Weight: float
    NextNode: str


class ChainPolicy(TypedDict):
    Mode: str


class ChainFailover(TypedDict):
    Targets: list[str]
    Policy: NotRequired[ChainPolicy]


class ChainResolver(TypedDict):
    Default: Annotated[bool, "The service has no resolver entry."]
    ConnectTimeout: Duration
    RequestTimeout: NotRequired[Duration]
    Target: Annotated[str, "A key of `Targets`."]
    Failover: NotRequired[ChainFailover]


class ChainNode(TypedDict):
    Type: Literal["router", "splitter", "resolver"]
    Name: str
    Routes: NotRequired[list[ChainRoute]]
    Splits: NotRequired[list[ChainSplit]]
    Resolver: NotRequired[ChainResolver]
    LoadBalancer: NotRequired[Annotated[Json, Schema("LoadBalancer")]]


class ChainTarget(TypedDict):
    ID: str
    Service: str
    ServiceSubset: str
    Namespace: str
    Partition: str
    Datacenter: str
    Peer: NotRequired[str]
    SNI: str
    Name: str
    MeshGateway: Annotated[Json, "Always empty."]
    Subset: Annotated[Json, Schema("Subset")]
    ConnectTimeout: Duration


class Chain(TypedDict):
    ServiceName: str
    Namespace: str
    Partition: str
    Datacenter: str
    Protocol: str
    Default: Annotated[bool, "No config entry shapes the chain."]
    ServiceMeta: dict[str, str] | None
    StartNode: Annotated[str, "A key of `Nodes`."]
    Nodes: dict[str, ChainNode]
    Targets: dict[str, ChainTarget]


class DiscoveryChain(TypedDict):
    Chain: Chain


class DeadEnd(TypedDict):
    Service: Annotated[str, "The service whose routes lead there."]
    Target: str
    Subset: str
    Port: NotRequired[str]
    Problem: str
    Callers: list[str]
    FailsCalls: bool


class UnroutedInstance(TypedDict):
    Node: str
    ID: str
    Reason: Annotated[str, "Why it gets no calls. Empty if a special route leads to it."]
    Unserved: Annotated[list[str], "Where the service's other calls go and find no healthy instance."]


class OwnerChange(TypedDict):
    Before: str | None
    After: str | None


class FieldChange(TypedDict):
    Path: str
    Before: Annotated[Any, Schema("any|null")]
    After: Annotated[Any, Schema("any|null")]


class EntryChange(TypedDict):
    Kind: str
    Name: str
    Action: Literal["create", "update", "delete"]
    Owner: NotRequired[OwnerChange]
    Fields: NotRequired[list[FieldChange]]


class MethodCall(TypedDict):
    Source: str
    Method: str


class RuleCalls(Remark):
    """A rule of a changed entry, with the gRPC calls of the last month that it would match. Both lists end at
    100 items."""

    Kind: str
    Name: str
    Field: str
    Calls: list[MethodCall]


class WriteEffect(TypedDict):
    """What a write does to access, in sentences, as far as the token may read that."""

    Weakens: Annotated[list[str], "The guards that it removes or weakens."]
    Grants: Annotated[list[str], "Who gains access otherwise."]
    Takes: Annotated[list[str], "Who loses access."]
    Ends: Annotated[list[str], "The instances and agents that it revokes."]
    Remains: NotRequired[
        Annotated[list[str], "Why a new deny, or the deletion of an allow, blocks less than it seems to."]
    ]
    Confirm: Annotated[
        list[str],
        "Queries for `/v1/mesh/enforcement`. The loss is in force once none of them names a place. A repeat "
        "has those of the write that it repeats, and a plan has none.",
    ]


class Reviewed(TypedDict):
    """The answer to a write with `?effect`."""

    Result: Annotated[Any, Schema("any|null"), "The answer without `?effect`."]
    Changed: bool
    Effect: WriteEffect


class Forecast(TypedDict):
    Preview: NotRequired[Preview]
    Effect: NotRequired[WriteEffect]
    Warnings: NotRequired[list[Finding]]
    Traffic: NotRequired[Annotated[list[Effect], "The calls that the change touches."]]
    Matches: NotRequired[list[RuleCalls]]
    Notes: NotRequired[list[str]]
    BaselineInS: NotRequired[
        Annotated[
            int, "The seconds until the leader has measured enough for a `Watch`, as after an election."
        ]
    ]


@final
class PlanError(Remark):
    Entry: Annotated[int | None, "The position in the request."]
    Field: str
    Line: NotRequired[Annotated[int, "The line in an entry's HCL."]]


class Plan(Forecast):
    """An invalid plan has only `Errors`."""

    Errors: list[PlanError]
    Since: NotRequired[Annotated[int, "The number of the last change. Give it to the apply."]]
    Accept: NotRequired[
        Annotated[
            str, "The id that lets an apply accept the risks of this plan, but for those of live traffic."
        ]
    ]
    Entries: NotRequired[list[EntryChange]]
    Unchanged: NotRequired[Annotated[int, "The number of entries that stay as they are."]]


class Applied(TypedDict):
    Number: Annotated[int, "The new change, or 0 if nothing differs."]
    Unsettled: NotRequired[
        Annotated[int, "An earlier change of these entries that has not passed its watch."]
    ]


class Undone(TypedDict):
    Number: Annotated[int, "The new change, or 0 if nothing differs."]
    Kept: Annotated[list[EntryChange], "The certificates that stay, because their old keys are gone."]


class WatchFinding(TypedDict):
    Kind: Annotated[str, "What was counted, such as `failed`, `rejected`, `slow` or `missing`."]
    Doubt: Annotated[str, "Why it does not prove harm, such as `one-side`. Empty if it does."]
    Source: NotRequired[Annotated[str, "The edge."]]
    Destination: NotRequired[Annotated[str, "The edge."]]
    Operation: Annotated[str, "The method, route or path. Empty for the whole edge."]
    Bad: Annotated[
        int,
        "The bad calls and all calls after the change. For `missing`, `closed` and `unexported`, `Calls` "
        "is the successes a minute.",
    ]
    Calls: Annotated[
        int,
        "The bad calls and all calls after the change. For `missing`, `closed` and `unexported`, `Calls` "
        "is the successes a minute.",
    ]
    OldBad: Annotated[int, "The same before it."]
    OldCalls: Annotated[int, "The same before it."]


class ChangeWatch(TypedDict):
    Duration: Duration
    Outcome: Annotated[str, Schema("WatchOutcome")]
    Reason: str
    Findings: NotRequired[
        Annotated[list[WatchFinding], "The reason as data. A verdict of Weft 0.4 or older has none."]
    ]
    Checking: NotRequired[
        Annotated[bool, "The undo is not yet known to leave callers no worse off. Only for a single change."]
    ]


class Change(TypedDict):
    Number: int
    Time: Time
    Cause: Annotated[str, Schema("ChangeCause")]
    AccessorID: Annotated[str, "The author's token and name."]
    Actor: Annotated[str, "The author's token and name."]
    Note: str
    Undoes: Annotated[int, "The change that it undoes, or 0."]
    Count: Annotated[int, "The number of entries."]
    Entries: Annotated[list[EntryChange], "In a list and with `brief`, the first five, without their diffs."]
    Watch: ChangeWatch | None
    MayUndo: NotRequired[Annotated[bool, "Whether the token may undo it."]]
    UndoRefusal: NotRequired[Annotated[str, "Why an undo would fail or change nothing, despite `MayUndo`."]]
    UndoPlan: NotRequired[Annotated[Forecast, "With `plan`, what an undo would do."]]


INLINE = (
    ConditionResource, EntryCondition, RenewedEntry, ChainRoute, ChainSplit, ChainPolicy, ChainFailover,
    ChainResolver, Chain, OwnerChange, FieldChange, MethodCall, RuleCalls, PlanError, AcmeStatus, Forecast,
    Remark, AcmeEntry,
)  # fmt: skip
