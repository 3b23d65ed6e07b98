"""An agent's views of its own service instances."""

from typing import Annotated, Literal, NotRequired, TypedDict

from .catalog import HealthCheck, Service

AggregatedStatus = Literal["passing", "warning", "critical", "maintenance"]


class LocalServiceXDS(TypedDict):
    Node: str
    Port: int


class LocalService(Service):
    ContentHash: str
    xDS: NotRequired[LocalServiceXDS]


class LocalHealth(TypedDict):
    AggregatedStatus: AggregatedStatus
    Service: Service | None
    Checks: list[HealthCheck]


class LocalMachine(TypedDict):
    Node: str
    KeyFile: Annotated[str, "Whoever can read this file can make local secrets. Empty without a disk."]
    Instances: NotRequired[
        Annotated[dict[str, str], "Only with a local secret. The list's entry for each instance here, by id."]
    ]
