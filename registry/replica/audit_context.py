"""Collects the caller, the command and the log index of the current request for the audit log.

Different layers know these facts. A context variable joins them, so that no handler has to pass them on.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from msgspec import Struct

from weft.pb.catalog.v1.command_pb2 import Command

from ..acl.caller import Caller

AUDIT_TRAIL: ContextVar[AuditTrail | None] = ContextVar("audit trail", default=None)


class AuditTrail(Struct):
    """The audit facts of one request. Only the request's first command is recorded."""

    command: Command | None = None
    index: int = 0
    accessor_id: str = ""  # set if the caller has a valid token
    actor: str = ""  # the holder of that token
    note: str = ""  # why the caller changes config entries

    def record_caller(self, caller: Caller) -> None:
        self.accessor_id = caller.accessor_id
        self.actor = caller.holder

    def record_command(self, command: Command) -> None:
        if self.command is None:
            self.command = command

    @property
    def request_id(self) -> str:
        return self.command.request_id.hex() if self.command else ""


def clear_audited_command() -> None:
    """Drops the request's refused command, so that the audit log names the next attempt."""
    if trail := AUDIT_TRAIL.get():
        trail.command = None


@contextmanager
def audit_scope(trail: AuditTrail) -> Iterator[None]:
    before = AUDIT_TRAIL.set(trail)
    try:
        yield
    finally:
        AUDIT_TRAIL.reset(before)
