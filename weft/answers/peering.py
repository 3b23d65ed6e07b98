"""The HTTP API's answers on cluster peerings, and on the services that cross them."""

from typing import Annotated, NotRequired, TypedDict

from . import Schema, Time


class PeeringWarnings(TypedDict):
    Warnings: NotRequired[list[str]]


class PeeringToken(PeeringWarnings):
    PeeringToken: str


class StreamStatus(TypedDict):
    ImportedServices: list[str]
    ExportedServices: list[str]
    LastHeartbeat: Time | None
    LastReceive: Time | None
    LastSend: Time | None


class Remote(TypedDict):
    Partition: str
    Datacenter: str
    TrustDomain: str


class Stream(TypedDict):
    Dials: bool
    Connected: bool
    Address: str
    LastError: str
    Connections: Annotated[int, "The connections since the last peering token."]
    AgeSeconds: Annotated[float | None, "The time since the peer confirmed the imports."]
    LastChangeAgeSeconds: float | None
    RoundTripMs: float | None
    ChangesWaiting: int | None
    ChangesUnacknowledged: int | None
    HasActiveRoot: Annotated[bool, "The peer has acknowledged this cluster's active root."]
    Gateways: Annotated[int, "The peer's healthy mesh gateways."]
    TokenExpirationTime: Annotated[Time | None, "When an unused token expires."]
    Version: NotRequired[Annotated[str, "The Weft version of the peer's leader, if it has named one."]]


class SharedRoles(TypedDict):
    Exported: int
    Imported: int
    Problems: list[str]


class Sharing(TypedDict):
    SharedRoles: NotRequired[SharedRoles]


class PeeringLink(Stream, Sharing):
    ExportedNotAllowed: Annotated[list[str], "Exported services that no intention lets the peer call."]
    AllowedNotExported: Annotated[list[str], "The reverse."]
    Warnings: list[str]
    Faults: NotRequired[Annotated[list[str], "The warnings that mean failed calls or missed revocations."]]


class Peering(TypedDict):
    ID: str
    Name: str
    PeerID: str
    PeerServerName: str
    State: Annotated[str, Schema("enum(PENDING,ESTABLISHING,ACTIVE,FAILING,TERMINATED)")]
    Meta: dict[str, str] | None
    PeerCAPems: Annotated[list[str], "Empty unless this side dials."]
    PeerServerAddresses: Annotated[list[str], "Empty unless this side dials."]
    StreamStatus: StreamStatus
    Remote: Remote
    Link: PeeringLink
    CreateIndex: int
    ModifyIndex: int


class Consumers(TypedDict):
    Peers: list[str]
    Partitions: list[str]


class ExportedName(TypedDict):
    Service: str
    Consumers: Consumers


class ImportedName(TypedDict):
    Service: str
    SourcePeer: str


class ImportedServices(TypedDict):
    Partition: str
    ImportedServices: list[ImportedName]


INLINE = (StreamStatus, Remote, SharedRoles, PeeringLink, Consumers, ImportedName, Stream, Sharing)
