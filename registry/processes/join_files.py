"""Keeps two token files current on every server: `agents.join`, and `services.token` if the cluster has it.

The first holds the join token for new agents, and the second an ACL token that may register any service.

A valid file stays, and pins the current roots. An invalid file gets the cluster's token, or is removed if
that token was revoked. Only `--share-dir` makes the token of `services.token`. Up to 0.5.0, `--init` did.
"""

import asyncio
import os
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import structlog

from ca.errors import KeyUnusable
from ca.sealing import NONCE_BYTES
from weft.kernel.blocking import on_disk
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_token, write_private
from weft.protocol.server_tokens import ANY_SERVICE, MADE_BY_INIT, MADE_BY_SHARE_DIR

from ..backup.restore_checks import MADE_BY_SERVER
from ..catalog.cross_table.cluster_secrets import save_agents_token
from ..catalog.state import State
from ..catalog.tables.acl_policies import POLICIES_BY_NAME, Policy
from ..catalog.tables.acl_roles import Grants
from ..catalog.tables.acl_tokens import TOKENS, Token
from ..catalog.tables.cluster_secrets import AGENTS_TOKEN
from ..catalog.tables.join_tokens import JOIN_TOKENS, JoinToken, delete_join_token
from ..cluster.servers import registered_servers
from ..identity import join_secrets
from ..identity.authenticator import Authenticator
from ..identity.current_secrets import CurrentSecrets
from ..identity.errors import TokenUnknown
from ..identity.join_text import JoinText, root_pins
from ..replica.port import Log
from ..replica.writer import Writer
from .cluster_init import ManagedKeys

log = structlog.get_logger(__name__)

ANY_SERVICE_RULES = 'service_prefix "" { policy = "write" }\nnode_prefix "" { policy = "read" }'
AGENTS_TTL_MS = 87_600 * 3_600_000  # ten years, the lifetime of the servers' root
# How long a server waits before it creates a new agents' join token. Older versions kept agents.join on one
# server only, which needs this time to write the existing token to the log.
OFFER_S = 10.0
_PURPOSE = b"agents.join"


class JoinFiles:
    """Keeps this server's token files, `agents.join` and `services.token`, up to date.

    `is_founded` is set once this server has created a new cluster's join token.
    """

    def __init__(
        self,
        replica: Log,
        writer: Writer,
        secrets: CurrentSecrets,
        authenticator: Authenticator,
        own: ManagedKeys,
        monotonic: Callable[[], float],
    ) -> None:
        self.is_founded = asyncio.Event()
        self._log = replica
        self._writer = writer
        self._keyring = secrets.keyring
        self._secrets = secrets
        self._authenticator = authenticator
        self._own = own
        self._monotonic = monotonic
        self._seen: tuple[object, ...] = ()
        self._missed_at: float | None = None

    async def sync(self) -> None:
        """Updates `agents.join` and `services.token` from the cluster's tokens.

        Raises EnvironmentProblem, and the errors of `Log.propose`.
        """
        paths = (self._own.agents_file, self._own.services_file)
        agents, services = await on_disk(paths[0].parent, lambda: [_read(path) for path in paths])
        if self._change_key(agents, services) == self._seen and self._missed_at is None:
            return
        await self._log.read_index()
        await self._replicate_token(self._log.view(), agents)
        if self._own.share_dir:
            await self._create_shared_token(self._log.view(), services)
        state = self._log.view()
        facts = self._change_key(agents, services)
        wanted = (self._agents_token(state, agents), self._services_secret(state, services))
        for path, old, new in zip(paths, (agents, services), wanted, strict=True):
            if new != old:
                await on_disk(path.parent, self._own.write_token, path, new)
                log.info("wrote a join file" if new else "removed an invalid join file", file=str(path))
        self._seen = facts

    def _change_key(self, *files: str) -> tuple[object, ...]:
        state = self._log.view()
        trees = (_ByIdentity(state[JOIN_TOKENS]), _ByIdentity(state[TOKENS]), _ByIdentity(self._keyring.keys))
        return (*files, *trees, state[AGENTS_TOKEN], self._own.shared.roots.pem)

    def _stored_token(self, state: State) -> str:
        return self._secrets.box.open(state[AGENTS_TOKEN].sealed, _PURPOSE)

    def _verify_token(self, state: State, line: str) -> JoinToken | None:
        text = _parse_token(line)
        if text is None:
            return None
        row = join_secrets.verify_token(state, self._keyring, text.id, text.secret)
        return row if row and row.expires_ms > self._writer.now_ms() else None

    def _agents_token(self, state: State, line: str) -> str:
        for token in (line, self._stored_token(state)):
            if self._verify_token(state, token):
                return str(replace(JoinText.parse(token), pins=root_pins(self._own.shared.roots.pem)))
        return ""

    def _services_secret(self, state: State, secret: str) -> str:
        with suppress(TokenUnknown):
            if secret and self._authenticator.caller(state, secret):
                return secret
        generated = (
            row for row in state[TOKENS].values() if row.description in MADE_BY_SERVER and row.secret.code
        )
        policy = state[POLICIES_BY_NAME].get((ANY_SERVICE,))
        for row in sorted(generated, key=lambda token: -token.created_ms):
            if policy and row.grants == Grants((policy.id,)):
                with suppress(KeyUnusable):
                    return self._authenticator.secret_box(state).open(row.secret, row.accessor_id)
        return ""

    async def _replicate_token(self, state: State, line: str) -> None:
        """Ensures that the log holds the text of agents.join, unless an operator has revoked the token."""
        missed_at, self._missed_at = self._missed_at, None
        if self._stored_token(state):
            return
        generated = [
            row for row in state[JOIN_TOKENS].values() if row.description == MADE_BY_INIT and row.reusable
        ]
        if not generated:
            is_new = not state[AGENTS_TOKEN].sealed and (ANY_SERVICE,) not in state[POLICIES_BY_NAME]
            if is_new and self._own.may_found:
                await self._create_token(state)
                self.is_founded.set()
        elif self._verify_token(state, line) in generated:
            await self._store_token(state, line)
        elif (text := _parse_token(line)) and (dead := [row for row in generated if row.id == text.id]):
            await self._create_token(state)  # replace the token, because its operator key is gone
            await self._writer.propose(partial(delete_join_token, token_id=dead[0].id))
        else:
            self._missed_at = self._monotonic() if missed_at is None else missed_at
            if len(registered_servers(state)) == 1 or self._monotonic() - self._missed_at > OFFER_S:
                await self._create_token(state)

    async def _create_token(self, state: State) -> None:
        ends_ms = self._writer.now_ms() + AGENTS_TTL_MS
        wish = JoinToken(
            "", b"", "", prefix=True, description=MADE_BY_INIT, expires_ms=ends_ms, reusable=True
        )
        row, text = join_secrets.generate_token(
            state, self._keyring, wish, self._own.shared.roots.pem, os.urandom
        )
        await self._store_token(state, str(text), row)

    async def _store_token(self, state: State, line: str, row: JoinToken | None = None) -> None:
        sealed = self._secrets.box.seal(line.encode(), _PURPOSE)
        await self._writer.propose(lambda stamp: save_agents_token(stamp, state[AGENTS_TOKEN], sealed, row))
        await self._log.read_index()

    async def _create_shared_token(self, state: State, secret: str) -> None:
        """Creates the token of `--share-dir`, once for a cluster, so that its deletion lasts.

        Its policy shows that the cluster has had one. This server's record of that outlasts the policy too.
        """
        assert state.cluster is not None  # it has a CA
        record = self._own.shared_record
        if await on_disk(record.parent, _read, record) == state.cluster.id:
            return
        is_missing = not self._services_secret(state, secret)
        if is_missing and (ANY_SERVICE,) not in state[POLICIES_BY_NAME]:
            stored = state[AGENTS_TOKEN]
            acl = self._new_services_acl(state)
            await self._writer.propose(
                lambda stamp: save_agents_token(stamp, stored, stored.sealed, None, acl)
            )
            await self._log.read_index()
        elif is_missing:
            log.warning(
                "--share-dir has no token, because it was deleted; to share another, write it to this file",
                file=str(self._own.services_file),
            )
        await on_disk(record.parent, write_private, record, f"{state.cluster.id}\n".encode())

    def _new_services_acl(self, state: State) -> tuple[Policy, Token]:
        policy_id, accessor_id, secret = (str(uuid.UUID(bytes=os.urandom(16), version=4)) for _ in range(3))
        sealed = self._authenticator.secret_box(state).seal(secret, accessor_id, os.urandom(NONCE_BYTES))
        policy = Policy(policy_id, ANY_SERVICE, MADE_BY_SHARE_DIR, ANY_SERVICE_RULES)
        return policy, Token(accessor_id, sealed, MADE_BY_SHARE_DIR, Grants((policy_id,)))


class _ByIdentity:
    def __init__(self, value: object) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ByIdentity) and other.value is self.value

    def __hash__(self) -> int:
        return id(self.value)


def _read(path: Path) -> str:
    try:
        return read_token(path, may_be_empty=True)
    except ConfigError:
        return ""


def _parse_token(line: str) -> JoinText | None:
    try:
        return JoinText.parse(line)
    except ConfigError:
        return None
