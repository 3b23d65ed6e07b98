"""The HTTP API's answers on the key/value store, sessions and events."""

from typing import Annotated, NotRequired, TypedDict

from . import Base64, Schema
from .catalog import HealthCheck, Node, Service


class KeyValue(TypedDict):
    Key: str
    Value: Annotated[Base64 | None, "Null if it is empty."]
    Flags: Annotated[int, Schema("uint64")]
    Session: NotRequired[Annotated[str, "The session that holds the lock."]]
    LockIndex: Annotated[int, "How often it was locked."]
    CreateIndex: int
    ModifyIndex: int


class TxnResult(TypedDict, total=False):
    KV: KeyValue
    Node: Node
    Service: Service
    Check: HealthCheck


class TxnError(TypedDict):
    OpIndex: Annotated[int, "The position in the request."]
    What: str


class TxnOutcome(TypedDict):
    Results: list[TxnResult] | None
    Errors: list[TxnError] | None


class CheckReference(TypedDict):
    ID: str
    Namespace: str


class Session(TypedDict):
    ID: str
    Name: str
    Node: str
    Behavior: str
    TTL: str
    LockDelay: Annotated[int, "In nanoseconds."]
    NodeChecks: list[str]
    ServiceChecks: list[CheckReference] | None
    CreateIndex: int
    ModifyIndex: int


class Event(TypedDict):
    ID: str
    Name: str
    NodeFilter: str
    ServiceFilter: str
    TagFilter: str
    Payload: Base64 | None
    Version: int
    LTime: int
