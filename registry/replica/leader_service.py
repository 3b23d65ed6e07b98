"""The leader's handling of local and forwarded requests. It never forwards a request again."""

import asyncio
from collections.abc import Callable

import structlog
from google.protobuf.message import DecodeError

from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.apply import check_supported
from ..catalog.limits import COMMAND_BYTES_MAX
from ..catalog.request_dedup import CommandResult
from ..catalog.tables.log_time import is_ahead
from ..errors import DiskFull, InvalidCommand, NotReady, OutcomeUnknown, RetryLater, UnknownCommand
from ..raft.config import ChangeKind
from ..raft.errors import Busy, ChangeRefused, NameTaken, NotLeader
from ..raft.ready import Role
from . import limits
from .clocks import ClusterClock
from .driver import Driver
from .member_rules import Join, Remove, Request, Stop, next_change
from .proposals import Done, Proposals, future_with_callback
from .roster import Roster
from .ticker import Ticker

log = structlog.get_logger(__name__)


class Overloaded(RetryLater):
    """Expected. More writes wait than this server can hold."""


def ok_result(index: int, value: str = "") -> CommandResult:
    return CommandResult(0, index, 0, "", value)


class LeaderService:
    """Handles writes, reads and membership changes on the leader. On a follower, they raise NotLeader."""

    def __init__(
        self, driver: Driver, proposals: Proposals, ticker: Ticker, clock: ClusterClock, roster: Roster
    ) -> None:
        self._roster = roster
        self._clock = clock
        self._driver = driver
        self._proposals = proposals
        self._ticker = ticker

    def propose(self, command: Command, encoded: bytes) -> asyncio.Future[CommandResult]:
        """Proposes a command. After Busy, Overloaded, InvalidCommand or DiskFull, nothing was proposed."""
        future, done = future_with_callback()
        self._propose(command, encoded, done)
        return future

    def _propose(self, command: Command, encoded: bytes, done: Done) -> None:
        self._driver.check_disk_space()
        if self._driver.fit_to_servers(command):
            encoded = command.SerializeToString()
        if self._driver.node.cannot_commit:
            raise RetryLater("the disks of too many servers hang or are full; run `weft doctor`")
        if len(self._proposals) >= limits.PENDING_COMMANDS_MAX:
            raise Overloaded("too many writes are waiting for the disk; retry later")
        node = self._driver.node
        [index] = node.propose((encoded,))
        self._proposals.add(index, node.term, command, done)
        self._driver.schedule_poll()

    def change_membership(self, request: Request) -> asyncio.Future[CommandResult]:
        """Carries out a request as far as `member_rules` allows. After Busy, ask again."""
        future, done = future_with_callback()
        self._change_membership(request, done)
        return future

    def run_autopilot(self) -> None:
        """Proposes the next change of the membership that is due, if any. Raises like a request."""
        self._change_membership(None, _ignore_result)

    def _change_membership(self, request: Request | None, done: Done) -> None:
        self._driver.check_disk_space()
        node = self._driver.node
        if node.role is not Role.LEADER:
            raise NotLeader(node.leader)
        cluster = self._roster.cluster()
        if not node.status().config_committed or node.term_at(node.commit) != node.term:
            raise Busy("another membership change is under way; retry in a moment")
        change = next_change(cluster, request)
        if change is None:
            if request:
                self._read(True, done)  # proves that this server still leads, so that its answer is current
            return
        if node.config.apply_change(change).voters != node.config.voters:
            if not self._roster.has_passed_roll_call(change, cluster):
                raise Busy("not all voters have answered yet; retry in a moment")
            # A leader that removes itself steps down before it can tell the operator that this has worked.
            if change.id == node.id and change.kind is ChangeKind.REMOVE:
                if not node.transfer_to:
                    self._transfer("", _ignore_result)
                raise Busy("the leader hands over first; retry in a moment")
        index = node.propose_config(change)
        self._driver.schedule_poll()
        log.info(
            "changing the membership",
            change=change.kind.name.lower(),
            server=change.id,
            node=str(cluster.get(change.id) or change.address),
            reason=type(request).__name__.lower() if request else "autopilot",
        )
        if request and request.id != change.id:
            raise Busy(f"server {change.id} has to be dropped first; retry in a moment")
        self._proposals.add(index, node.term, None, done)

    def read(self, consistent: bool) -> asyncio.Future[CommandResult]:
        """Returns a future for the log index that must be applied before a linearizable read."""
        future, done = future_with_callback()
        self._read(consistent, done)
        return future

    def lease_read_index(self) -> int | None:
        node = self._driver.node
        return node.lease_read(node.now + self._ticker.pending_ticks())

    def _read(self, consistent: bool, done: Done) -> None:
        index = None if consistent else self.lease_read_index()
        if index is not None:
            done(ok_result(index))
            return
        token = self._driver.reads.add(done)
        try:
            self._driver.node.read(token)
        except NotReady:
            self._driver.reads.cancel(token)
            raise
        self._driver.schedule_poll()

    def transfer(self, to: str) -> asyncio.Future[CommandResult]:
        """Starts a leadership transfer. The result's value is the successor's id.

        A retry that reaches the successor itself succeeds at once.
        """
        future, done = future_with_callback()
        self._transfer(to, done)
        return future

    def _transfer(self, to: str, done: Done) -> None:
        status = self._driver.node.status()
        if status.role is Role.LEADER and to == status.leader:
            done(ok_result(0, to))
            return
        successor = self._driver.node.transfer(to)
        self._driver.schedule_poll()
        done(ok_result(0, successor))

    # For peers

    def handle_call(self, call: pb.Call, reply: Callable[[pb.Answer], None]) -> None:
        """Handles a peer's call. Calls `reply` once, now or later."""
        number = call.id
        if call.HasField("read_clock"):
            reply(pb.Answer(id=number, time_ms=self._clock.local_time_ms()))
            return

        def done(result: CommandResult | Exception) -> None:
            reply(
                _error_answer(number, result)
                if isinstance(result, Exception)
                else self._build_answer(number, result)
            )

        try:
            self._dispatch_call(call, done)
        except WeftError as error:
            done(error)

    def _build_answer(self, number: int, result: CommandResult) -> pb.Answer:
        return pb.Answer(
            id=number,
            outcome=pb.Answer.APPLIED,
            index=result.index,
            value=result.value,
            code=result.code,
            message=result.message,
            term=self._driver.node.term_at(result.index),
        )

    def _propose_forwarded(self, encoded: bytes, done: Done) -> None:
        """Proposes a follower's command. Corrects a timestamp in the future, which a server gives while
        it knows no other clock than its own."""
        command = _parse_command(encoded)
        now_ms = int(self._clock.wall() * 1000)
        if is_ahead(command.time_ms, now_ms):
            command.time_ms = now_ms
            encoded = command.SerializeToString()
        self._propose(command, encoded, done)

    def _dispatch_call(self, call: pb.Call, done: Done) -> None:
        match call.WhichOneof("body"):
            case "command":
                self._propose_forwarded(call.command, done)
            case "read":
                self._read(call.read.consistent, done)
            case "change":
                self._change_membership(_request_from_pb(call.change), done)
            case "transfer":
                self._transfer(call.transfer.to, done)
            case _:
                raise InvalidCommand("unknown RPC type; run the same version on every server")


def _parse_command(encoded: bytes) -> Command:
    if len(encoded) > COMMAND_BYTES_MAX:
        raise InvalidCommand(f"the write has {len(encoded)} bytes, more than {COMMAND_BYTES_MAX}; split it")
    try:
        command = Command.FromString(encoded)
    except DecodeError as error:
        raise InvalidCommand(f"the write is not a valid command ({error})") from error
    check_supported(command)
    return command


def request_to_pb(request: Request) -> pb.Change:
    match request:
        case Join(server_id, address, name, is_returning):
            kind = ChangeKind.ADD
            return pb.Change(kind=kind, id=server_id, address=address, name=name, is_returning=is_returning)
        case Stop():
            return pb.Change(kind=ChangeKind.DEMOTE, id=request.id)
        case Remove():
            return pb.Change(kind=ChangeKind.REMOVE, id=request.id)


def _request_from_pb(change: pb.Change) -> Request:
    match change.kind:
        case ChangeKind.ADD:
            return Join(change.id, change.address, change.name, change.is_returning)
        case ChangeKind.DEMOTE:
            return Stop(change.id)
        case ChangeKind.REMOVE:
            return Remove(change.id)
    raise ChangeRefused("unknown membership change type; run the same version on every server")


def _ignore_result(_result: CommandResult | Exception) -> None:
    """For a caller that looks at the membership again anyway."""


def _error_answer(number: int, error: BaseException) -> pb.Answer:
    kind = pb.Answer.NOT_DONE
    if isinstance(error, OutcomeUnknown):
        kind = pb.Answer.UNKNOWN
    elif isinstance(error, DiskFull):
        kind = pb.Answer.DISK_FULL
    elif isinstance(error, ChangeRefused | InvalidCommand | UnknownCommand):
        kind = pb.Answer.REFUSED
    elif isinstance(error, RetryLater):
        kind = pb.Answer.RETRY_LATER
    return pb.Answer(id=number, outcome=kind, message=str(error), is_name_taken=isinstance(error, NameTaken))


def decode_answer(answer: pb.Answer) -> CommandResult:
    """Decodes the leader's answer. Raises NotReady, OutcomeUnknown, ChangeRefused or DiskFull."""
    match answer.outcome:
        case pb.Answer.APPLIED:
            return CommandResult(0, answer.index, answer.code, answer.message, answer.value)
        case pb.Answer.UNKNOWN:
            raise OutcomeUnknown(answer.message)
        case pb.Answer.REFUSED:
            raise (NameTaken if answer.is_name_taken else ChangeRefused)(answer.message)
        case pb.Answer.DISK_FULL:
            raise DiskFull(answer.message)
        case pb.Answer.RETRY_LATER:
            raise RetryLater(answer.message)
    raise NotReady(answer.message or "that server is not the leader; retry later")
