"""What happened in a run. The judges see nothing else."""

from dataclasses import dataclass, field

from tests.proving.scene import Allowance, Client


@dataclass(frozen=True)
class Event:
    """A line of a client's log."""

    at: float
    kind: str  # start, connection, call, pause, refusal, miss, failure, wrong, holds, waits, end
    text: str = ""


@dataclass(frozen=True)
class Edge:
    """An edge of the service graph."""

    calls: int = 0
    failures: int = 0  # errors, given-up calls and refusals
    open: int = 0


@dataclass(frozen=True)
class Graph:
    """All that the leader has counted, read while the clients hold still."""

    at: float
    since: float
    edges: dict[tuple[str, str], Edge]
    notes: str = ""


@dataclass
class Taken:
    """A step of the chain."""

    name: str
    began: float
    ended: float
    allowance: Allowance = field(default_factory=Allowance)
    error: str = ""  # a command failed, or what the step waited for did not come
    ailments: list[str] = field(default_factory=list)  # what was still wrong when the time to heal was over
    read_at: float = 0.0  # when the mesh was whole, and the writer's keys were read
    keys: frozenset[str] = frozenset()
    graphs: tuple[Graph, Graph] | None = None  # before and after a step that is compared


@dataclass(frozen=True)
class Figures:
    """What the clients' sidecar has counted for one scene."""

    started: int
    errors: int
    active: int


@dataclass
class Record:
    began: float = 0.0
    now: float = 0.0
    is_over: bool = False  # the clients were told to end, and had the time
    steps: list[Taken] = field(default_factory=list)
    logs: dict[Client, list[Event]] = field(default_factory=dict)
    services: tuple[str, ...] = ()  # the scenes that clients call through a sidecar of their host
    figures: dict[str, Figures] = field(default_factory=dict)
    usage: dict[tuple[str, str], list[int]] = field(default_factory=dict)  # by user and resource
    late_usage: dict[tuple[str, str], list[int]] = field(default_factory=dict)  # in the second half
    restores: list[tuple[float, float]] = field(default_factory=list)  # backup's start, restore's end
    journals: dict[str, str] = field(default_factory=dict)

    def edge_of(self, client: Client) -> tuple[str, str] | None:
        return (client.source, client.scene) if client.source and client.scene in self.services else None
