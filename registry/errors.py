"""Errors of the registry, under weft.kernel.errors.

RegistryError
├── CommandRefused        expected: the same answer on every server
│   ├── InvalidCommand    a field is wrong
│   │   ├── MissingEntry
│   │   └── ServerTooOld
│   ├── NotFound          what the command is about is not there
│   ├── Conflict          it has changed since the caller read it
│   │   └── Changed
│   ├── Outdated          a condition does not hold; the request runs again
│   ├── ImpossibleChain   config entries would contradict each other
│   │   └── MissingResolver
│   ├── InvalidSession    there is no such session
│   ├── TransactionRefused operations of it failed, so none is done
│   ├── SessionRefused    its node or a check is missing or not well
│   └── CredentialRefused the credential is withdrawn or another one
├── NotReady              expected: no leader; the request had no effect (Unavailable)
│   ├── TryAnotherServer  the cause is in this server
│   └── RetryLater        the cause is the same at every server
│       └── NodeMayBeAlive
├── NoServers             expected: an agent reaches none of its servers (Unavailable)
├── DiskFull              expected: writes are refused until there is space
├── OutcomeUnknown        expected: the write may or may not be in the log
├── LogCorrupt            expected: synced bytes of the log are damaged (DataDirProblem)
└── UnknownCommand        unexpected: a newer server's command; this server halts
"""

from collections.abc import Sequence
from enum import IntEnum

from weft.kernel.codes import UNCODED, Code, Coded
from weft.kernel.errors import (
    DataDirProblem,
    EnvironmentProblem,
    InvariantBroken,
    Unavailable,
    UsageError,
    WeftError,
)
from weft.protocol.overrides import PROBLEM_CHARS_MAX, describe_refusal, list_within


class RegistryError(WeftError):
    """Root of the registry's errors."""


class CommandRefused(RegistryError, UsageError):
    """Expected. The state machine refused a log command for its content, in the same way on every server."""


class InvalidCommand(CommandRefused):
    """Expected. A field of a command is wrong. The message names the field and the fix."""


class MissingEntry(InvalidCommand):
    """Expected. An intention names a config entry that does not exist."""


class ServerTooOld(InvalidCommand):
    """Expected. A server runs the previous release. The write works once that server is upgraded."""


class NotFound(CommandRefused):
    """Expected. The node, service, check, intention or credential does not exist."""

    coded = Coded(Code.NOT_FOUND)


class Conflict(CommandRefused):
    """Expected. A compare-and-set failed. The caller must read the row again before it retries."""


class NotAccepted(Conflict):
    """Expected. A write would do more than its request names. `needed` is the id that accepts `findings`."""

    def __init__(self, findings: Sequence[str], needed: str, other_way: str = "") -> None:
        super().__init__(describe_refusal(findings, [needed], other_way))
        self.coded = Coded(
            Code.NOT_ACCEPTED, {"accept": needed, "problem": list_within(findings, PROBLEM_CHARS_MAX)}
        )


class Changed(Conflict):
    """Expected. The index that a client has sent is no longer that of the object."""

    coded = Coded(Code.CHANGED)


class Outdated(CommandRefused):
    """Expected. A row on which the writer relied has changed. The message is the name of its table."""


class ImpossibleChain(CommandRefused):
    """Expected. With this change, the config entries of a service would contradict each other."""


class MissingResolver(ImpossibleChain):
    """Expected. A route names a subset of a service that has no service-resolver."""


class InvalidSession(CommandRefused):
    """Expected. The session that requests a lock does not exist."""


class SessionRefused(CommandRefused):
    """Expected. The node or a check that a session depends on is missing, or critical."""


class TransactionRefused(CommandRefused):
    """Expected. An operation failed, so the transaction changed nothing. The message is JSON."""


class CredentialRefused(CommandRefused):
    """Expected. The credential is not the instance's current credential."""


class NotReady(RegistryError, Unavailable):
    """Expected. This server reaches no leader, and the request had no effect.

    The HTTP API replaces the message with Consul's "No cluster leader". For any other cause, raise one of the
    two subclasses below, whose message reaches the user.
    """

    coded = Coded(Code.NO_LEADER)


class TryAnotherServer(NotReady):
    """Expected. This server cannot serve the request, although the cluster may have a leader.

    It keeps the code `no_leader`, because that makes agents try their next server.
    """


class RetryLater(NotReady):
    """Expected. The request cannot be served yet, and neither an election nor another server would help."""

    coded = UNCODED


class NodeMayBeAlive(RetryLater):
    """Expected. The name belongs to an ephemeral node that does not count as dead yet; retry later."""


class NoServers(RegistryError, Unavailable):
    """Expected. None of the servers that this agent knows answers; retry later. The text is Consul's."""


class DiskFull(RegistryError, EnvironmentProblem):
    """Expected. No space for the log. Reads go on; writes are refused until space is made."""

    coded = Coded(Code.DISK_FULL)


class OutcomeUnknown(RegistryError, Unavailable):
    """Expected. The server failed while writing. Retry with the same request id."""


class LogCorrupt(RegistryError, DataDirProblem):
    """Expected. Bytes that were once synced do not read back."""


class UnknownCommand(RegistryError, InvariantBroken):
    """Unexpected. The log holds a command that this version does not know; it must not skip it."""


class ResultCode(IntEnum):
    """Outcome of an applied command, as snapshots store it."""

    OK = 0
    INVALID = 1
    NOT_FOUND = 2
    CONFLICT = 3
    CREDENTIAL = 4
    CHAIN = 5
    SESSION = 6
    SESSION_REFUSED = 7
    TRANSACTION = 8
    OUTDATED = 9


REFUSALS: dict[ResultCode, type[CommandRefused]] = {
    ResultCode.INVALID: InvalidCommand,
    ResultCode.NOT_FOUND: NotFound,
    ResultCode.CONFLICT: Conflict,
    ResultCode.CREDENTIAL: CredentialRefused,
    ResultCode.CHAIN: ImpossibleChain,
    ResultCode.SESSION: InvalidSession,
    ResultCode.SESSION_REFUSED: SessionRefused,
    ResultCode.TRANSACTION: TransactionRefused,
    ResultCode.OUTDATED: Outdated,
}
