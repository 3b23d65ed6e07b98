"""Decides each change of the membership. The leader asks `next_change`, and nobody else decides. Sans-IO.

    Any change   is refused unless the live voters are a majority of the new configuration.
    Learner      A joining server starts without a vote. It takes the place of a dead one of its name or
                 address.
    Voter        A learner gets its vote once it has registered, and has kept up for ServerStabilizationTime.
                 Silent voters first give up theirs, so that they cannot pile up.
    Odd number   A voter that stops or falls silent gives up its vote, if that leaves an odd number of voters
                 and MinQuorum live ones. An even number tolerates no more failures than one voter fewer.
    Dropped      A server that is silent for DEAD_AFTER_S is dropped if MinQuorum voters remain, and no proxy
                 runs beside it. It may return unless its name is taken. Only an operator's removal is final.

The models are HashiCorp's raft-autopilot, and etcd's strict reconfiguration check.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from ..catalog.tables.autopilot import AUTOPILOT_DEFAULT, AutopilotConfig
from ..raft.config import Change, ChangeKind
from ..raft.errors import Busy, ChangeRefused, NameTaken
from ..raft.quorum import majority

SILENT_AFTER_S = 1.5
"""A server that has not answered for so long is not live. That is longer than any election timeout."""

FAILED_AFTER_S = 5.0
"""After this much silence, a server's node turns critical, and a new server may take its name. It is longer
than a restart of the process, and shorter than a usual check interval."""

DEAD_AFTER_S = 30.0
"""How long a server has to be silent before it is dropped."""


@dataclass(frozen=True, slots=True)
class Server:
    """A member as the leader sees it."""

    id: str
    address: str  # in the configuration
    voter: bool
    is_leader: bool = False
    name: str = ""  # its node name; "" until it has registered in the catalog
    connected_at: str = ""  # the address at which the leader has a connection to it, if any
    silent_s: float = 0.0
    is_storing: bool = False  # it has acknowledged entries of this leader, and its disk is sound
    stable_s: float | None = None  # how long a learner has been live and has kept up; None if it is not
    has_proxies: bool = False  # on its node; they may still serve, and a drop would revoke their certificates

    @property
    def answers(self) -> bool:
        return self.is_leader or (bool(self.connected_at) and self.silent_s < SILENT_AFTER_S)

    @property
    def is_live(self) -> bool:
        return self.answers and self.is_storing

    def __str__(self) -> str:
        return self.name or self.address


@dataclass(frozen=True, slots=True)
class Cluster:
    servers: Sequence[Server]
    dropped_ids: frozenset[str] = frozenset()
    settings: AutopilotConfig = AUTOPILOT_DEFAULT

    @property
    def voters(self) -> list[Server]:
        return [server for server in self.servers if server.voter]

    def get(self, server_id: str) -> Server | None:
        return next((server for server in self.servers if server.id == server_id), None)

    def voters_without(self, leaving: Server) -> list[Server]:
        return [voter for voter in self.voters if voter.id != leaving.id]


@dataclass(frozen=True, slots=True)
class Join:
    """A server asks to be a member at this address."""

    id: str
    address: str
    name: str = ""
    is_returning: bool = False  # it has been a member before


@dataclass(frozen=True, slots=True)
class Stop:
    """A server is about to stop."""

    id: str


@dataclass(frozen=True, slots=True)
class Remove:
    """An operator removes a server for good."""

    id: str


Request = Join | Stop | Remove


def next_change(cluster: Cluster, request: Request | None = None) -> Change | None:
    """Returns the next change that `request` needs, or that is due without a request. None means that nothing
    is left to do. A change of another server only prepares the request, so ask again after it.

    For a request, raises ChangeRefused, or Busy if the answer may be different in a moment.
    """
    match request:
        case Join():
            return _admit(cluster, request)
        case Stop():
            server = cluster.get(request.id)
            return Change(ChangeKind.DEMOTE, request.id) if server and _may_demote(cluster, server) else None
        case Remove():
            return _remove(cluster, request.id)
    return next(_due_changes(cluster), None)


def has_spare_voter(voters: int, settings: AutopilotConfig) -> bool:
    """Whether one voter fewer would be an odd number, and at least MinQuorum."""
    return voters % 2 == 0 and voters > settings.min_quorum


# Requests


def _admit(cluster: Cluster, join: Join) -> Change | None:
    add = Change(ChangeKind.ADD, join.id, join.address)
    if member := cluster.get(join.id):
        if member.answers and member.connected_at not in ("", join.address):
            raise Busy(f"server {join.id} already runs at {member.connected_at}; is this a copy of its disk?")
        return None if member.address == join.address else add
    if join.is_returning and join.id not in cluster.dropped_ids:
        raise ChangeRefused(f"server {join.id} was removed from the cluster")
    for other in cluster.servers:
        has_name = bool(join.name) and other.name == join.name
        has_address = other.address == join.address
        if has_name and (other.answers or join.is_returning):
            raise NameTaken(f"another server already has this name ({other.id})")
        if has_name and not has_address and other.silent_s < FAILED_AFTER_S:
            raise Busy(f"server {other.id} has the name {join.name}, and has only just fallen silent")
        if has_name or (has_address and not other.answers and not join.is_returning):
            _require_live_majority(cluster, other)
            return Change(ChangeKind.DROP, other.id)
    return add


def _remove(cluster: Cluster, server_id: str) -> Change | None:
    if server := cluster.get(server_id):
        _require_live_majority(cluster, server)
    elif server_id not in cluster.dropped_ids:
        return None
    return Change(ChangeKind.REMOVE, server_id)


def _require_live_majority(cluster: Cluster, leaving: Server) -> None:
    remaining = cluster.voters_without(leaving)
    if not leaving.voter or _has_live_majority(remaining):
        return
    if not remaining:
        raise ChangeRefused(f"{leaving} is the last voter; add another server, and wait for its vote")
    absent = ", ".join(str(voter) for voter in remaining if not voter.is_live)
    problem = (
        f"without {leaving}, only {_count_live(remaining)} of {len(remaining)} voters would be live, and the "
        "cluster would have no quorum"
    )
    if sum(voter.answers for voter in remaining) >= majority(len(remaining)):
        raise Busy(f"{problem}; wait for the log or the disk of {absent}")
    raise ChangeRefused(f"{problem}; first start or remove {absent}")


# Autopilot


def _due_changes(cluster: Cluster) -> Iterator[Change]:
    """Yields the changes that are due, the most urgent first."""
    silent = sorted(
        (server for server in cluster.servers if server.silent_s >= SILENT_AFTER_S),
        key=lambda server: (-server.silent_s, server.id),
    )
    ready = [server for server in cluster.servers if _may_promote(cluster, server)]
    if not cluster.settings.cleanup_dead_servers:
        silent = []
    for server in silent:
        if _may_demote(cluster, server, len(ready)):
            yield Change(ChangeKind.DEMOTE, server.id)
    # A voter whose connection has just broken will soon answer again, or count as silent.
    if all(voter.answers or voter.silent_s >= SILENT_AFTER_S for voter in cluster.voters):
        yield from (Change(ChangeKind.PROMOTE, server.id) for server in ready)
    yield from (Change(ChangeKind.DROP, server.id) for server in silent if _may_drop(cluster, server))


def _may_demote(cluster: Cluster, server: Server, successors: int = 0) -> bool:
    """`successors` is the number of learners that are ready to vote."""
    remaining = cluster.voters_without(server)
    return (
        server.voter
        and (successors > 0 or has_spare_voter(len(cluster.voters), cluster.settings))
        and _count_live(remaining) + successors >= cluster.settings.min_quorum
        and _has_live_majority(remaining)
    )


def _may_promote(cluster: Cluster, server: Server) -> bool:
    """A server registers only after it has checked its name and keys. Until then it may still exit, and to
    lose a voter could cost the quorum."""
    is_registered = bool(server.name) or not any(other.name for other in cluster.servers)
    return (
        server.stable_s is not None
        and server.stable_s >= _stabilization_s(cluster)
        and is_registered
        and _has_live_majority([*cluster.voters, server])
    )


def _stabilization_s(cluster: Cluster) -> float:
    """A cluster that is short of voters, such as a new one, waits only for a time that an operator chose."""
    settings = cluster.settings
    is_default = settings.server_stabilization_ms == AUTOPILOT_DEFAULT.server_stabilization_ms
    is_short = _count_live(cluster.voters) < settings.min_quorum
    return 0.0 if is_default and is_short else settings.server_stabilization_ms / 1000


def _may_drop(cluster: Cluster, server: Server) -> bool:
    """A learner that keeps up counts towards MinQuorum."""
    if server.silent_s < DEAD_AFTER_S or server.has_proxies:
        return False
    remaining = cluster.voters_without(server)
    learners = sum(other.stable_s is not None for other in cluster.servers)
    has_enough = len(remaining) + learners >= cluster.settings.min_quorum
    return not server.voter or (has_enough and _has_live_majority(remaining))


def _has_live_majority(voters: Sequence[Server]) -> bool:
    return _count_live(voters) >= majority(len(voters))


def _count_live(servers: Iterable[Server]) -> int:
    return sum(server.is_live for server in servers)
