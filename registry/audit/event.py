"""The events that an audit log records. Sans-IO."""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct

from weft.pb.catalog.v1.command_pb2 import Command

DETAIL_CHARS_MAX = 512
"""The maximum length of each string in an audit event. API clients control their content."""

DETAILS_MAX = 16


class Outcome(StrEnum):
    DONE = "done"
    DENIED = "denied"  # the caller lacks permission, or is unknown
    REFUSED = "refused"  # the request itself is wrong
    FAILED = "failed"  # the registry could not carry out the request
    UNKNOWN = "unknown"  # the write may have happened: the caller disconnected, or the leader changed


Detail = str | int | float | bool


class Event(Struct, frozen=True):
    """The content of one line. `operation` is the action (`PUT /v1/kv/:key`, `chaos start`), and `resource`
    is its target. No field may contain a secret. Texts are cut at DETAIL_CHARS_MAX."""

    operation: str
    outcome: Outcome
    resource: str = ""
    accessor_id: str = ""  # "" if the token was missing or unknown
    source: str = ""  # the caller's address; "" for this server itself
    index: int = 0  # the write's index in the replicated log
    request_id: str = ""  # the id of the replicated command, if any
    reason: str = ""
    detail: Mapping[str, Detail] = {}
    command: Command | None = None  # the line records only the command's kind and subjects
    actor: str = ""  # the name of the token's holder

    @property
    def is_refusal(self) -> bool:
        """Whether the request was denied, or was refused or failed before it became a command.

        Anybody can cause such events, without any permission.
        """
        is_early = self.command is None and self.outcome in (Outcome.REFUSED, Outcome.FAILED)
        return is_early or self.outcome is Outcome.DENIED
