"""The interface through which the registry uses the replicated log."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from msgspec import Struct

from weft.kernel.troubles import Trouble
from weft.pb.catalog.v1 import command_pb2

from ..catalog.state import State, WatchKey


class Result(Struct, frozen=True):
    """The log index of an applied command, and its return value ("" for most commands)."""

    index: int
    value: str = ""


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """The status of a Raft member. The last three fields are filled in only on the leader."""

    id: str
    address: str
    voter: bool
    leader: bool
    match_index: int | None
    last_contact_s: float | None
    has_sick_disk: bool = False  # it hangs, is full, or is far slower than the others'


class Status(NamedTuple):
    """This server's view of the log. `leader` is "" while there is no leader."""

    leader: str  # the leader's address
    peers: tuple[str, ...]  # the addresses of all voters, including this server
    is_leader: bool
    last_index: int
    applied_index: int
    durable: bool  # whether acknowledged writes survive kill -9
    server_id: str = ""
    leader_id: str = ""
    term: int = 0
    commit_index: int = 0
    last_contact_s: float = 0.0  # since the leader's last message; 0 on the leader
    is_disk_full: bool = False  # if True, this server takes no part in the cluster until there is space
    clock_skew_s: float = 0.0  # how far this machine's clock is ahead of the cluster's; 0 if they agree
    present_ids: frozenset[str] = frozenset()  # with etcd: the servers that hold a lease there
    member_ids: tuple[str, ...] = ()  # with Raft: the voters, and the servers that are still catching up
    trouble: Trouble | None = None  # why this server cannot store or apply the log at a useful pace


class Log(Protocol):
    """An ordered, durable sequence of commands, and the state that results from applying them."""

    async def propose(self, command: command_pb2.Command) -> Result:
        """Returns once the command is durable and visible in `view()`. Any server accepts commands.

        The log retries while the outcome is unknown. The request id ensures that the command applies at most
        once. Raises a subclass of CommandRefused, NotReady, DiskFull or OutcomeUnknown.
        """

    async def read_index(self, *, consistent: bool = False) -> int:
        """Returns once `view()` holds every write acknowledged before this call. Raises NotReady.

        The default uses the leader's lease, which assumes that clocks run at about the same rate.
        `consistent` asks a majority each time.
        """

    def view(self) -> State:
        """Returns the newest applied state. The state is immutable, so nothing is copied."""

    def status(self) -> Status: ...

    def leader_contact(self) -> tuple[bool, float]:
        """The part of `status` that each read reports: whether a leader is known, and `last_contact_s`."""

    def is_leader(self) -> bool:
        """The part of `status` that each write and each sidecar's report asks for."""

    async def wait(self, keys: Collection[WatchKey], after_index: int, timeout_s: float) -> None:
        """Waits until one of the keys has an index above `after_index`, or until the timeout.

        The caller must read again to see whether anything changed. Raises NotReady if the log closes.
        """

    async def wait_failed(self) -> BaseException:
        """Waits for a fatal error, such as a failed fsync or an unknown command. The process must then
        end."""

    async def close(self) -> None:
        """Refuses new commands, finishes those under way, releases the data directory."""
