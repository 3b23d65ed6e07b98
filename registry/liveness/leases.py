"""Tracks the agents' leases at one server, and builds the reports to the leader. Sans-IO.

An agent has one lease, so a new lease ends the old lease. A report lists only the changes since the last
report. It implicitly confirms all other leases.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from weft.pb.agent.v1.agent_pb2 import Ending, Hello
from weft.pb.server.v1.server_pb2 import EndedAgent, HeardAgent, ReportAgentsRequest

from .cached_tokens import CachedTokens
from .limits import (
    ENTRY_BYTES,
    KEEPALIVE_S_MAX,
    KEEPALIVE_S_MIN,
    KEEPALIVES_PER_S_MAX,
    MISSED_MAX,
    REPORT_BYTES_MAX,
)


@dataclass(slots=True)
class Lease:
    """One agent's lease, which lasts as long as its stream."""

    node: str
    hello: Hello
    renewed_at: float
    keepalive_s: float = KEEPALIVE_S_MIN  # the interval that the agent was given last
    troubles: tuple[tuple[str, str, str], ...] = ()  # each `Trouble` of the agent's last heartbeat
    cached: frozenset[str] | None = None  # the tokens that the agent has last listed
    outdated: set[str] = field(default_factory=set)  # the tokens that the next reply must name
    roots_digest: bytes = b""  # of the servers' roots that the agent has saved
    asked: int = 0  # the calls of `outdate`
    answered: int = 0  # those of them that a heartbeat has answered

    def outdate(self, tokens: Iterable[str]) -> int:
        """Returns the value of `answered` at which the agent has renewed or forgotten the tokens."""
        self.outdated.update(tokens)
        self.asked += 1
        return self.asked

    @property
    def timeout_s(self) -> float:
        return self.keepalive_s * MISSED_MAX + KEEPALIVE_S_MIN


@dataclass(slots=True)
class LeaseTable:
    """The agents' leases at one server. A restart changes `run_id`, which voids the earlier reports."""

    server_id: str
    run_id: bytes
    tokens: CachedTokens = field(default_factory=lambda: CachedTokens(0.0))
    _leases: dict[str, Lease] = field(default_factory=dict)
    _unreported: dict[str, Lease] = field(default_factory=dict)  # leases that are not reported yet
    _ended: dict[str, tuple[float, Ending | None]] = field(
        default_factory=dict
    )  # node -> (silent since, how)
    _sequence: int = 0
    _needs_full_report: bool = True

    def __len__(self) -> int:
        return len(self._leases)

    def __iter__(self) -> Iterator[Lease]:
        return iter(self._leases.values())

    @property
    def keepalive_s(self) -> float:
        """The heartbeat interval, which grows with the number of agents."""
        return min(KEEPALIVE_S_MAX, max(KEEPALIVE_S_MIN, len(self._leases) / KEEPALIVES_PER_S_MAX))

    def grant(self, node: str, hello: Hello, now: float) -> Lease:
        """Starts a lease, which replaces any older lease of the node."""
        lease = self._leases[node] = self._unreported[node] = Lease(node, hello, now)
        self._ended.pop(node, None)
        return lease

    def renew(self, lease: Lease, now: float) -> bool:
        """Records a heartbeat. Returns False if a newer lease has replaced `lease`."""
        if self._leases.get(lease.node) is not lease:
            return False
        lease.renewed_at = now
        return True

    def end(self, lease: Lease, ending: Ending | None = None) -> None:
        """Ends a lease whose stream has closed. `ending` is set if the agent announced its stop."""
        if self._leases.get(lease.node) is lease:
            del self._leases[lease.node]
            self._unreported.pop(lease.node, None)
            # The server chose the longer interval, so the extra wait does not count as silence.
            self._ended[lease.node] = lease.renewed_at + lease.keepalive_s - KEEPALIVE_S_MIN, ending

    def request_full_report(self) -> None:
        """Makes the next report a full report, after a lost report or a change of leader."""
        self._needs_full_report = True

    def build_report(self, now: float) -> ReportAgentsRequest:
        """Builds the next report, and marks its changes as reported."""
        self._sequence += 1
        if self._needs_full_report:
            self._unreported = dict(self._leases)
        some = self._pop_unreported()
        request = ReportAgentsRequest(
            server_id=self.server_id,
            run_id=self.run_id,
            sequence=self._sequence,
            whole=self._needs_full_report,
            heard=[HeardAgent(node=lease.node, told=lease.hello) for lease in some],
            ended=[
                EndedAgent(
                    node=node,
                    silent_ms=_to_ms(now - at),
                    in_order=ending is not None,
                    is_leaving=ending is not None and ending.is_leaving,
                )
                for node, (at, ending) in self._ended.items()
            ],
        )
        self._ended = {}
        self._needs_full_report = False
        return request

    @property
    def has_more(self) -> bool:
        """Whether some leases did not fit into the last report, so that another must follow at once."""
        return bool(self._unreported)

    def _pop_unreported(self) -> list[Lease]:
        """Takes as many unreported leases as fit into one message, but at least one."""
        some: list[Lease] = []
        left = REPORT_BYTES_MAX
        while self._unreported and left > 0:
            node = next(iter(self._unreported))
            some.append(self._unreported.pop(node))
            left -= some[-1].hello.ByteSize() + ENTRY_BYTES
        return some


def _to_ms(seconds: float) -> int:
    return max(0, min(round(seconds * 1000), 2**32 - 1))
