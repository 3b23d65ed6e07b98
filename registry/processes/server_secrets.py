"""Wires a server's secrets, and keeps them equal in memory, in the log and in the files."""

import asyncio
import os
from collections.abc import Callable

import structlog

from ca.errors import KeyUnusable
from ca.sealing import Keyring
from weft.kernel.addresses import join_host_port
from weft.kernel.clock import Clock, utc_now
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, EnvironmentProblem, Unavailable, WeftError

from ..catalog.tables.acl_tokens import get_token
from ..catalog.tables.authority import WATCH_AUTHORITY, read_authority
from ..catalog.tables.cluster_secrets import SECRETS, WATCH_SECRETS
from ..cluster.operator_token import OperatorToken
from ..cluster.secrets_manager import SecretsManager
from ..cluster.servers import SECRETS_META, TOKEN_META, Members, registered_servers
from ..errors import Conflict
from ..identity.authenticator import Authenticator, Secrets
from ..identity.bootstrap_reset import read_reset_index
from ..identity.cluster_secrets import STALE_JOIN_FILE, ClusterSecrets, RotatingSecrets
from ..identity.current_secrets import CurrentSecrets
from ..identity.server_roots import ServerRoots
from ..identity.signing_key import SigningKey
from ..replica.port import Log
from ..replica.writer import Writer
from .join_files import JoinFiles
from .settings import ServerSettings

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0
RETRY_S = 0.2
# How long a server that founds a cluster waits for its join files to be written. It needs no other server, so
# only a fault takes this long.
FOUNDING_S = 60.0
# The same wait if the founder has old keys. It first looks for its old cluster, which may lack a leader.
REFOUNDING_S = 20.0
JOINING_S = 5.0  # The same wait for a joining server. It is short, because the other servers may not run yet.


class ServerSecrets:
    """Owns a server's secrets. `members` is None with etcd. `root_pem` returns the servers' TLS roots."""

    def __init__(
        self,
        settings: ServerSettings,
        replica: Log,
        writer: Writer,
        members: Members | None,
        supplied: Keyring,
        root_pem: Callable[[], str],
        clock: Clock,
    ) -> None:
        self._settings = settings
        self._log = replica
        self._members = members
        self._root_pem = root_pem
        self._own = own = settings.cluster.own if settings.cluster else None
        self._held = secrets = CurrentSecrets(
            replica.view,
            supplied,
            settings.acl.management if settings.acl else None,
            own.shared if own else None,
            is_unproven=bool(own and own.is_joining),
        )
        self.keyring = secrets.keyring
        self.authenticator = acl = _build_authenticator(settings, secrets, clock)
        ended = self._revoke if settings.cluster else None
        self.token = OperatorToken(replica, writer, members, acl, ended) if acl else None
        self.manager = SecretsManager(
            replica, writer, secrets, acl, self.token, self._to_cluster_secrets, self._save_key_files
        )
        self.files = JoinFiles(replica, writer, secrets, acl, own, clock.monotonic) if own and acl else None
        self._storing = asyncio.Lock()
        self._files_written: asyncio.Future[object] = asyncio.get_running_loop().create_future()

    def meta(self) -> dict[str, str]:
        """Returns metadata for this server's catalog entry."""
        code = self.authenticator.management_hmac if self.authenticator else ""
        return {TOKEN_META: code, SECRETS_META: "shared" if self._own else ""}

    async def catch_up(self) -> None:
        """Catches up with the cluster's secrets. Raises ConfigError if the join file is stale."""
        while True:
            try:
                await self._log.read_index()
                break
            except (Unavailable, EnvironmentProblem) as error:
                log.debug("failed to read the cluster secrets; retrying", error=str(error))
                await asyncio.sleep(RETRY_S)
        state = self._log.view()
        own = self._own
        # With etcd, refuse a stale join file here. With Raft, `Bootstrap` did so before joining.
        if own and own.is_joining and self._members is None and own.generation < state[SECRETS].admits_from:
            raise ConfigError(STALE_JOIN_FILE).with_code(Code.SERVER_TOKEN_NEEDED)
        await self._enable_management_token()
        self._log_stale_files()

    def check_keys(self) -> None:
        """Raises KeyUnusable unless the operator keys can decrypt the CA's key. An operator who supplies a
        new key must also supply one that the cluster already knows."""
        state = self._log.view()
        current = self._held.rotating_secrets()
        supplied = self._held.configured_keys
        is_alone = current and self._held.new_key() and not any(map(current.has_key, supplied.keys))
        if read_authority(state).rows.key is not None:
            SigningKey(supplied if is_alone else self.keyring).decrypt(state)

    async def _enable_management_token(self) -> None:
        """Enables the management token from a new server's join file. A stale token stays disabled until
        the log holds the cluster's secrets, which supply the current one."""
        own = self._own
        current = self._held.rotating_secrets()
        token = self._held.configured_token
        if not (own and own.is_joining and current and token):
            return
        state = self._log.view()
        codes = {server.service.meta.get(TOKEN_META, "") for server in registered_servers(state)} - {""}
        is_stale = codes and token.matches(current.token) and get_token(state, token.accessor_id) is None
        if current.generation or not is_stale or token.keyed_digest(self.keyring.keys[0]) in codes:
            self._held.enable_token()
            await asyncio.to_thread(own.mark_joined)

    def _log_stale_files(self) -> None:
        token = self._held.configured_token
        current = self._held.rotating_secrets()
        if token and token.accessor_id in self._held.revoked():
            say = log.info if current else log.error
            say("configured management token was revoked; ignoring it", accessor=token.accessor_id)
        if current and (key := self._held.configured_keys.keys[0]) in current.retired:
            log.info("configured operator key is outdated after a key rotation", fingerprint=key.fingerprint)

    async def run(self) -> None:
        """Keeps the secrets current in the log and the files until cancelled. Only cluster members run it."""
        logged = ""
        while True:
            index = self._log.view().index
            trouble = ""
            for step in (
                self._enable_management_token,
                self.manager.sync_to_log,
                self._save_key_files,
                self._sync_join_files,
            ):
                try:
                    await step()
                except (Conflict, Unavailable, KeyUnusable) as error:
                    log.debug("cluster secrets update postponed", error=str(error))
                except WeftError as error:
                    trouble = str(error)
            if trouble and trouble != logged:
                log.warning("failed to update the cluster secrets", error=trouble)
            logged = trouble
            await self._log.wait((WATCH_SECRETS, WATCH_AUTHORITY), index, POLL_INTERVAL_S)

    async def _revoke(self, accessors: list[str]) -> None:
        self._held.revoke(accessors)
        await self.manager.sync_to_log()

    async def _sync_join_files(self) -> None:
        if self.files and read_authority(self._log.view()).rows.key is not None:
            await self.files.sync()
            if not self._files_written.done():
                self._files_written.set_result(None)

    async def _save_key_files(self) -> None:
        async with self._storing:
            if self._own and (current := self._held.rotating_secrets()):
                await asyncio.to_thread(self._own.save_secrets, self._to_cluster_secrets(current))

    async def renew_certificate(self) -> None:
        """Raises IssueRefused, EnvironmentProblem."""
        async with self._storing:
            if self._own:
                await asyncio.to_thread(self._own.renew_certificate, utc_now())

    def _to_cluster_secrets(self, rotating: RotatingSecrets) -> ClusterSecrets:
        if self._members:
            servers = [member.address for member in self._members.members()]
        else:
            servers = [
                join_host_port(server.host, server.service.port)
                for server in registered_servers(self._log.view())
            ]
        addresses = tuple(sorted(filter(None, servers)))
        if self._own and not addresses:
            addresses = self._own.shared.servers
        roots = self._held.server_roots() or ServerRoots(self._root_pem(), "")
        return ClusterSecrets(self._settings.datacenter, addresses, roots, rotating)

    async def wait_for_join_files(self, failure: asyncio.Future[BaseException]) -> None:
        """At the first start, waits a limited time for the join files. Raises if the server fails."""
        own = self._own
        cluster = self._settings.cluster
        if own is None or cluster is None or not own.is_first_start or cluster.bootstrap_expect > 1:
            return
        wait_s = (REFOUNDING_S if own.has_old_keys else FOUNDING_S) if own.may_found else JOINING_S
        await asyncio.wait(
            (self._files_written, failure), timeout=wait_s, return_when=asyncio.FIRST_COMPLETED
        )
        if failure.done():
            raise failure.result()


def _build_authenticator(settings: ServerSettings, secrets: Secrets, clock: Clock) -> Authenticator | None:
    if settings.acl is None:
        return None
    return Authenticator(
        secrets=secrets,
        datacenter=settings.datacenter,
        default_allow=settings.acl.default_allow,
        now_ms=lambda: int(clock.wall() * 1000),
        entropy=os.urandom,
        reset_index=lambda: read_reset_index(settings.data_dir),
    )
