"""Keeps the cluster's secrets in the log up to date, rotates them, and hands them to new servers."""

import hashlib
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

import structlog

from ca.sealing import OPERATOR_KEY_BYTES, OperatorKey
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError

from ..catalog.cross_table.cluster_secrets import (
    SERVER_TOKEN_REFUSED,
    redeem_server_token,
    set_secrets,
    set_server_roots,
)
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import AUTH_METHODS
from ..catalog.tables.acl_tokens import TOKENS
from ..catalog.tables.acme_orders import ACME_ORDERS
from ..catalog.tables.authority import read_authority
from ..catalog.tables.cluster_secrets import SECRETS, SERVER_ROOTS
from ..catalog.tables.config_entries import read_config_entries
from ..catalog.tables.join_tokens import JOIN_TOKENS, JoinToken, create_join_token
from ..catalog.tables.peer_links import PEER_LINKS
from ..catalog.tables.retired_keys import RETIRED_KEYS
from ..catalog.tables.spare_certificates import SPARES
from ..config_entries.ingress_gateways import InlineCertificate
from ..errors import CredentialRefused, InvalidCommand, TryAnotherServer
from ..identity import join_secrets
from ..identity.authenticator import Authenticator
from ..identity.cluster_secrets import REVOKED_MAX, ClusterSecrets, RotatingSecrets
from ..identity.current_secrets import CurrentSecrets, first_generation
from ..identity.join_text import ServerJoinText
from ..identity.management import ManagementToken
from ..identity.server_roots import ServerRoots
from ..replica.port import Log
from ..replica.writer import Writer
from .operator_token import OperatorToken
from .servers import HTTPS_META, SECRETS_META, addresses, registered_servers

log = structlog.get_logger(__name__)

WAS_REVOKED = "this management token was revoked, and stays so; make a new one"
_BY_HAND = 'rotate {0} by hand, as "Rotate {0}" in docs/operating/cluster.md says'


class SecretsManager:
    """Maintains the cluster's secrets in the log. The methods raise the errors of `Log.propose`.

    `token` is None without access control. `base` builds a whole `servers.join` from the rotating secrets.
    `store` updates the server's key files.
    """

    def __init__(
        self,
        replica: Log,
        writer: Writer,
        secrets: CurrentSecrets,
        authenticator: Authenticator | None,
        token: OperatorToken | None,
        base: Callable[[RotatingSecrets], ClusterSecrets],
        store: Callable[[], Awaitable[None]],
    ) -> None:
        self.held = secrets
        self._log = replica
        self._writer = writer
        self._authenticator = authenticator
        self._token = token
        self._base = base
        self._store = store

    def current(self) -> ClusterSecrets:
        """Returns the secrets that a restore or a new server needs. Raises NotReady."""
        current = self.held.rotating_secrets()
        token = self.held.management()
        if current and token is None:
            raise TryAnotherServer(
                "this server has not received the cluster's secrets yet; try another server"
            )
        if current is None or not current.generation:
            key, *others = self.held.keyring.keys
            current = RotatingSecrets(
                key, token.secret if token else "", 0, 0, tuple(others), self.held.revoked()
            )
        return self._base(current)

    def count_to_reseal(self, state: State) -> int:
        entries = (row.entry for row in read_config_entries(state, InlineCertificate.KIND).rows)
        sealers = (
            *(key.sealed_by for key in read_authority(state).rows.sealed_keys),
            *(row.secret.sealed_by for row in state[TOKENS].values()),
            *(row.client_secret.sealed_by for row in state[AUTH_METHODS].values()),
            *(row.secret.sealed_by for row in state[PEER_LINKS].values() if row.dials),
            *(
                entry.private_key.partition(":")[0]
                for entry in entries
                if isinstance(entry, InlineCertificate)
            ),
            *(row.private_key.partition(":")[0] for row in state[RETIRED_KEYS].values()),
            *(spare.private_key.partition(":")[0] for spare in state[SPARES].values()),
            *(
                key.partition(":")[0]
                for order in state[ACME_ORDERS].values()
                for key in (order.account_key, order.private_key)
            ),
        )
        older = {key.fingerprint for key in self.held.keyring.keys[1:]}
        return sum(sealer in older for sealer in sealers)

    # Background work

    async def sync_to_log(self) -> None:
        """Writes this server's secrets to the log if they are newer, as after a manual edit or a restore."""
        if self._pending_write() is not None:
            await self._log.read_index()
            if (write := self._pending_write()) is not None:
                await write()

    def _pending_write(self) -> Callable[[], Awaitable[object]] | None:
        state = self._log.view()
        ca_key = read_authority(state).rows.key
        keys = self.held.keyring.keys
        if ca_key is None or all(key.fingerprint != ca_key.sealed_by for key in keys):
            return None  # our keys are another cluster's, so they must not enter this log
        if self.held.is_left_behind():
            return None
        roots = self.held.server_roots()
        if roots and roots.generation > state[SERVER_ROOTS].generation:  # as in new servers after a restore
            return partial(self._write_roots, roots.pem, roots.generation, is_switched=roots.is_switched)
        if current := self.held.rotating_secrets():
            wanted = self._desired_secrets(state, current)
            return partial(self._write, wanted) if wanted and not self.held.is_replicated(wanted) else None
        row = state[SECRETS]
        added = [
            accessor_id
            for accessor_id in self.held.revoked()
            if accessor_id not in (row.accessor_id, *row.revoked)
        ]
        if not added and (row.first_key or not len(state[JOIN_TOKENS])):
            return None
        fields = (row.sealed, row.admits_from, row.accessor_id, (*added, *row.revoked)[:REVOKED_MAX])
        return partial(self._writer.propose, lambda stamp: set_secrets(stamp, row, *fields))

    def _desired_secrets(self, state: State, current: RotatingSecrets) -> RotatingSecrets | None:
        """Returns the secrets that the log should hold, or None if they are undecided. A token from an edited
        file becomes the cluster's token once every server has it."""
        own = self.held.management()
        if own is None or self._token is None:
            return None
        if not current.generation:
            is_agreed = not self._token.mismatched_servers(state)
            return first_generation(current, self.held.configured_keys, own.secret) if is_agreed else None
        key = self.held.new_key() or current.key
        keeps_token = own.matches(current.token) or self._token.mismatched_servers(state)
        token = current.token if keeps_token else own.secret
        is_unchanged = (key, token) == (current.key, current.token)
        return current if is_unchanged else current.next_generation(key, token)

    async def _write(self, wanted: RotatingSecrets) -> None:
        before = self._log.view()[SECRETS]
        sealed = self.held.seal(wanted)
        await self._writer.propose(
            lambda stamp: set_secrets(
                stamp, before, sealed, wanted.admits_from, wanted.accessor_id, wanted.revoked
            )
        )
        await self._log.read_index()  # wait until this server has applied the write; a follower may lag
        log.info(
            "cluster secrets replicated",
            generation=wanted.generation,
            key=wanted.key.fingerprint,
            accessor=wanted.accessor_id,
        )

    # Rotation

    async def rotate_key(self) -> None:
        """Generates a new operator key. Raises InvalidCommand unless all servers can adopt it."""
        current = await self._check_can_rotate(_BY_HAND.format("the operator key"))
        key = OperatorKey(os.urandom(OPERATOR_KEY_BYTES))
        await self._rotate(current.next_generation(key, current.token))

    async def rotate_token(self, secret: str) -> None:
        """Makes `secret` the management token. The call is idempotent. Raises InvalidCommand."""
        current = await self._check_can_rotate(_BY_HAND.format("the management token"))
        assert self._authenticator is not None  # a cluster has access control
        assert self._token is not None
        try:
            new = ManagementToken(secret)
        except ConfigError as error:
            raise InvalidCommand(str(error)) from None
        if new.accessor_id in current.revoked:
            raise InvalidCommand(WAS_REVOKED).with_code(Code.TOKEN_REVOKED)
        state = self._log.view()
        if self._authenticator.is_secret_taken(state, new):
            raise InvalidCommand("Token: another token has this secret; generate a new secret")
        if not new.matches(current.token):
            own = self._authenticator.management
            ended = [row.accessor_id for row in self._authenticator.replaced_tokens(state)]
            before = replace(current, revoked=(*ended, own.accessor_id if own else "", *current.revoked))
            await self._rotate(before.next_generation(current.key, secret))
        await self._token.write()

    async def _rotate(self, following: RotatingSecrets) -> None:
        await self._write(replace(following, admits_from=following.generation))
        await self._store()

    async def _check_can_rotate(self, remedy: str) -> RotatingSecrets:
        await self._check_shared(remedy)
        state = self._log.view()
        if apart := [
            server.node.name
            for server in registered_servers(state)
            if SECRETS_META not in server.service.meta
        ]:
            raise InvalidCommand(f"the servers {', '.join(apart)} use external certificates: {remedy}")
        current = self.held.rotating_secrets()
        assert current is not None  # checked above
        if not current.generation:
            raise InvalidCommand(
                "the servers' operator keys or management tokens still differ: finish the rotation by hand, "
                "or retry in a few seconds"
            )
        return current

    async def _check_shared(self, remedy: str) -> None:
        if self.held.rotating_secrets() is None:
            raise InvalidCommand(f"this server did not get its keys from --init or --join-file: {remedy}")
        await self.sync_to_log()

    # The servers' root

    async def roots_to_rotate(self) -> ServerRoots:
        """Raises InvalidCommand unless all servers can follow a rotation."""
        await self._log.read_index()
        await self._check_can_rotate(_BY_HAND.format("the servers' root"))
        return self._roots()

    async def prepare_root_key(self, key_pem: str) -> None:
        """Saves the next root's key. From now on, no earlier copy of `servers.join` makes a member."""
        self.held.use_roots(replace(self._roots(), next_key_pem=key_pem))
        current = self.held.rotating_secrets()
        assert current is not None  # as the roots are not
        await self._rotate(current.next_generation(current.key, current.token))

    async def take_root_key(self, key_pem: str) -> bool:
        """Saves the key if it is the newest root's. Returns whether this server has that root's key."""
        if (roots := self.held.server_roots()) is None:
            return False
        self.held.use_roots(roots := roots.with_next_key(key_pem))
        await self._store()
        return bool(roots.newest_key_pem)

    async def set_roots(self, before: ServerRoots, pem: str, *, is_switched: bool) -> ServerRoots:
        await self._write_roots(pem, before.generation + 1, is_switched=is_switched)
        await self._store()
        return self._roots()

    async def _write_roots(self, pem: str, generation: int, *, is_switched: bool) -> None:
        await self._writer.propose(
            lambda stamp: set_server_roots(stamp, pem, generation, is_switched=is_switched)
        )
        await self._log.read_index()
        log.info("the servers' roots have changed", generation=generation)

    def _roots(self) -> ServerRoots:
        roots = self.held.server_roots()
        assert roots is not None  # the callers have checked that
        return roots

    # New servers

    async def create_server_token(self, ttl_ms: int, description: str) -> tuple[JoinToken, ServerJoinText]:
        """Creates a join token for a new server. Raises InvalidCommand."""
        await self._check_shared("copy the same files to the new server")
        state = self._log.view()
        wish = JoinToken("", b"", "", description=description, expires_ms=self._writer.now_ms() + ttl_ms)
        row, text = join_secrets.generate_token(
            state, self.held.keyring, wish, self.current().roots.pem, os.urandom
        )
        await self._writer.propose(partial(create_join_token, row=row))
        stored = self._log.view()[JOIN_TOKENS].get((row.id,)) or row
        return stored, ServerJoinText(text, addresses(state, HTTPS_META, ""))

    async def admit_server(self, token_id: str, secret: str, node: str, asker: str) -> ClusterSecrets:
        """Redeems a new server's join token, and returns the cluster's secrets. The new server picks the
        random secret `asker`, and may reuse the token with it. Raises CredentialRefused, NotReady."""
        row = join_secrets.verify_token(self._log.view(), self.held.keyring, token_id, secret)
        if row is None or not row.is_for_server:
            raise CredentialRefused(SERVER_TOKEN_REFUSED)
        if self.held.rotating_secrets() is None:
            raise TryAnotherServer("this server uses external certificates; try another server")
        digest = hashlib.sha256(asker.encode()).digest()
        await self._writer.propose(lambda stamp: redeem_server_token(stamp, row, node, digest))
        return self.current()
