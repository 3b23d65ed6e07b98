"""Sessions of the web UI that were signed out. A row stays until its session would have expired."""

from dataclasses import dataclass

from weft.pb.catalog.v1 import acl_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ..acl_rules import acl_watch_keys
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..state import State
from ..table import Expiry, Table

SIGN_OUTS_MAX = 64
"""The most sign-outs stored per token. At the limit, sessions older than all of them count as signed out."""


@dataclass(frozen=True, slots=True)
class SignOut:
    accessor_id: str
    ends_ms: int
    id: str


SIGN_OUTS = Table(
    Layout("sign_out", SignOut, unshared=("id",)),
    place=47,
    key=("accessor_id", "ends_ms", "id"),
    watches=acl_watch_keys,
)
_EXPIRY = Expiry(SIGN_OUTS, SIGN_OUTS.index("ends_ms", "accessor_id", "id"))


def is_signed_out(state: State, session: SignOut) -> bool:
    rows = list(state[SIGN_OUTS].prefix((session.accessor_id,)))
    return session in rows or (len(rows) >= SIGN_OUTS_MAX and session.ends_ms <= rows[0].ends_ms)


def end_ui_session(stamp: Stamp, session: SignOut) -> Command:
    command = new_command(stamp)
    command.end_ui_session.CopyFrom(
        acl_pb2.EndUiSession(accessor_id=session.accessor_id, ends_ms=session.ends_ms, id=session.id)
    )
    return command


@handles("end_ui_session")
def _apply_end_ui_session(draft: Draft, command: acl_pb2.EndUiSession) -> str:
    draft.put(SIGN_OUTS, SignOut(command.accessor_id, command.ends_ms, command.id))
    rows = list(draft.state[SIGN_OUTS].prefix((command.accessor_id,)))
    draft.delete(SIGN_OUTS, *rows[:-SIGN_OUTS_MAX])
    return ""
