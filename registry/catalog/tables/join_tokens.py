"""Join tokens, which let agents and servers into the cluster. `members.py` redeems those of agents."""

import re
from dataclasses import dataclass, field

from weft.pb.catalog.v1 import enrolment_pb2, secrets_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...acl.secrets import HMAC_BYTES
from ...errors import Conflict, InvalidCommand
from .. import limits, rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import WatchKey
from ..table import Expiry, Table

JOIN_TOKENS_MAX = 100_000
"""The most unexpired join tokens, including used ones: enough for one token per agent of a large fleet."""

JOIN_TOKEN_TTL_MS_MIN = 1000
JOIN_TOKEN_TTL_MS_MAX = 30 * 24 * 60 * 60 * 1000
"""The TTL range of a single-use token. After a month, an unused token is likelier to leak than to be used."""

REUSABLE_TTL_MS_MAX = 10 * 366 * 24 * 60 * 60 * 1000
"""The longest TTL of a reusable token: ten years. The servers' root certificate expires within that time."""

SERVER_TTL_MS_MAX = 24 * 60 * 60 * 1000
"""The longest TTL of a server's join token: only a day, since it gives access to all the cluster's keys."""

_ID = re.compile(r"[0-9a-f]{16}")
_FIELDS = ("id", "secret_code", "node", "prefix", "description", "expires_ms", "reusable")


@dataclass(frozen=True, slots=True)
class JoinToken:
    """Admits one agent, once. A `reusable` token admits any number of new nodes.

    `node` is the admitted name, or its beginning if `prefix` is set. `redeemed_by` is the last node that used
    the token, and `key_digest` identifies the key of that node's first certificate. `coded_by` is the
    fingerprint of the operator key that made `secret_code`; older tokens lack it.
    """

    id: str
    secret_code: bytes = field(repr=False)
    node: str
    prefix: bool = False
    description: str = ""
    expires_ms: int = 0
    created_ms: int = 0
    redeemed_by: str = ""
    key_digest: bytes = b""
    reusable: bool = False
    coded_by: str = ""
    services: tuple[str, ...] = ()  # the list of a machine that joins
    indexes: Indexes = NO_INDEXES

    @property
    def is_for_server(self) -> bool:
        """Whether this token admits a server. Such a token matches no node name, so no agent can use it."""
        return not (self.node or self.prefix)

    def allows_node(self, node: str) -> bool:
        return node.startswith(self.node) if self.prefix else node == self.node


WATCH_JOIN_TOKENS: WatchKey = ("join-tokens",)
JOIN_TOKENS = Table(
    Layout("join_token", JoinToken, unshared=("id", "secret_code", "key_digest")),
    place=13,
    key=("id",),
    watches=lambda _: (WATCH_JOIN_TOKENS,),
)
JOIN_TOKENS_BY_END = JOIN_TOKENS.index("expires_ms", "id")
_EXPIRY = Expiry(JOIN_TOKENS, JOIN_TOKENS_BY_END)


def create_join_token(stamp: Stamp, row: JoinToken) -> Command:
    """Builds the command that stores a join token. It fails with Conflict if the id is taken."""
    command = new_command(stamp)
    keyed = keyed_token_to_pb(row)
    if row.coded_by:
        command.change_secrets.create_token.CopyFrom(keyed)
    else:
        command.create_join_token.token.CopyFrom(keyed.token)
    return command


def keyed_token_to_pb(row: JoinToken) -> secrets_pb2.CreateKeyedJoinToken:
    token = enrolment_pb2.JoinToken(services=row.services, **{name: getattr(row, name) for name in _FIELDS})
    return secrets_pb2.CreateKeyedJoinToken(token=token, coded_by=row.coded_by)


def delete_join_token(stamp: Stamp, token_id: str) -> Command:
    """Builds the command that deletes a join token. Agents that joined with the token stay. The command's
    result is "deleted", or "" if the token did not exist."""
    command = new_command(stamp)
    command.delete_join_token.id = token_id
    return command


@validates("create_join_token")
def _validate_create(command: enrolment_pb2.CreateJoinToken) -> None:
    validate_join_token(command.token, "")


def validate_join_token(token: enrolment_pb2.JoinToken, coded_by: str) -> None:
    """Raises InvalidCommand."""
    row = _row_from_pb(token, coded_by, 0)
    refuse_unless(_ID.fullmatch(row.id), "ID: must be 16 hexadecimal digits")
    refuse_unless(len(row.secret_code) == HMAC_BYTES, "Secret: is missing")
    if row.node or not (row.reusable or (row.is_for_server and coded_by)):  # a reusable one admits any name
        rules.check_name("NodePrefix" if row.prefix else "Node", row.node)
    refuse_unless(row.prefix or not row.reusable, "Reusable: a token for one node is used once")
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)


@handles("create_join_token")
def _apply_create_join_token(draft: Draft, command: enrolment_pb2.CreateJoinToken) -> str:
    return put_join_token(draft, command.token, "")


def put_join_token(draft: Draft, token: enrolment_pb2.JoinToken, coded_by: str) -> str:
    """Stores a valid join token, and returns its id. Raises Conflict, InvalidCommand."""
    row = _row_from_pb(token, coded_by, draft.now_ms)
    _check_lifetime(row)
    if (row.id,) in draft.state[JOIN_TOKENS]:
        raise Conflict(f"join token {row.id} exists already")
    if len(draft.state[JOIN_TOKENS]) >= JOIN_TOKENS_MAX:
        raise InvalidCommand(f"there are {JOIN_TOKENS_MAX} join tokens already; delete some")
    draft.put(JOIN_TOKENS, row)
    return row.id


def _row_from_pb(token: enrolment_pb2.JoinToken, coded_by: str, now_ms: int) -> JoinToken:
    fields = {name: getattr(token, name) for name in _FIELDS}
    return JoinToken(**fields, created_ms=now_ms, coded_by=coded_by, services=tuple(token.services))


def _check_lifetime(row: JoinToken) -> None:
    """It counts from the log's time, which only the handler knows."""
    longest_ms = REUSABLE_TTL_MS_MAX if row.reusable else JOIN_TOKEN_TTL_MS_MAX
    if row.is_for_server and row.coded_by:
        longest_ms = SERVER_TTL_MS_MAX
    refuse_unless(
        JOIN_TOKEN_TTL_MS_MIN <= row.expires_ms - row.created_ms <= longest_ms,
        f"ExpirationTTL: use 1s to {longest_ms // 3_600_000}h",
    )


@handles("delete_join_token")
def _apply_delete_join_token(draft: Draft, command: enrolment_pb2.DeleteJoinToken) -> str:
    return "deleted" if draft.delete_key(JOIN_TOKENS, command.id) else ""
