"""Restores a snapshot by proposing it to the log in parts. The state changes only with the last part."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

import structlog

from ca.sealing import Keyring
from weft.kernel.errors import WeftError

from ..catalog.restore import RESTORE_ID_BYTES, digest_of, restore_part
from ..catalog.servers import SERVER_SERVICE
from ..catalog.tables.services import watch_service
from ..cluster.servers import registered_servers
from ..identity.cluster_secrets import ClusterSecrets
from ..replica.port import Log
from ..replica.writer import Entropy, Writer
from .restore_checks import (
    check_cluster,
    check_key,
    decode_secret_tables,
    keyring_after_restore,
    undecryptable_tokens,
)
from .revived import Revived, find_revived_secrets

log = structlog.get_logger(__name__)

PART_BYTES = 256 * 1024  # the size of one part: far below the command limit, and quick to replicate
# How long to wait for the servers to register again; a server may die during the restore.
REGISTER_TIMEOUT_S = 10.0


class Restorer:
    def __init__(self, replica: Log, writer: Writer, keyring: Keyring, entropy: Entropy) -> None:
        self._log = replica
        self._writer = writer
        self._keyring = keyring
        self._entropy = entropy

    async def restore(
        self, records: Iterator[bytes], shared: ClusterSecrets, *, replace_cluster: bool
    ) -> list[Revived] | None:
        """Replaces the state with the snapshot's. `shared` is the content of this server's `servers.join`.
        `replace_cluster` allows another cluster's snapshot to overwrite a cluster that is in use.

        Returns the revoked secrets that work again, or None if the snapshot is another cluster's. Raises
        OperatorKeyMissing, OtherCluster, ArchiveInvalid, the errors of `Log.propose`, Conflict if another
        restore has begun, and InvalidCommand if the snapshot does not fit this cluster.
        """
        whole = await asyncio.to_thread(list, records)
        saved = await asyncio.to_thread(decode_secret_tables, whole)
        keyring = keyring_after_restore(saved, self._keyring, shared)
        check_key(saved, keyring)
        await self._log.read_index()
        if not replace_cluster:
            check_cluster(saved, self._log.view())
        before = self._log.view()
        now_ms = self._writer.now_ms()
        back = await asyncio.to_thread(find_revived_secrets, saved, before, now_ms)
        servers = self._live_server_ids()
        await self._propose_parts(whole)
        if back:  # the restore has kept revocations, agents and instances
            still = set(await asyncio.to_thread(find_revived_secrets, self._log.view(), before, now_ms) or ())
            back = [secret for secret in back if secret in still]
        await self._wait_for_servers(servers)
        log.warning("the state was restored from a snapshot", records=len(whole))
        kinds = Counter(secret.kind for secret in back or ())
        log.warning("snapshot restore reinstated revoked secrets", counts=dict(kinds))
        for key, tokens in undecryptable_tokens(saved, keyring).items():
            log.warning("operator key for restored tokens is missing", key=key, tokens=tokens)
        return back

    def _live_server_ids(self) -> set[str]:
        alive = {row.server_id for row in registered_servers(self._log.view()) if row.alive}
        return (alive | {self._log.status().leader_id}) - {""}

    async def _wait_for_servers(self, servers: set[str]) -> None:
        """Waits for the servers to register again. Until then, their ports are unknown."""
        with suppress(TimeoutError):
            async with asyncio.timeout(REGISTER_TIMEOUT_S):
                while servers - {row.server_id for row in registered_servers(self._log.view())}:
                    index = self._log.view().index
                    await self._log.wait((watch_service(SERVER_SERVICE),), index, REGISTER_TIMEOUT_S)

    async def _propose_parts(self, whole: list[bytes]) -> None:
        digest = await asyncio.to_thread(digest_of, whole)
        restore_id = self._entropy(RESTORE_ID_BYTES)
        try:
            parts = _split_into_parts(whole)
            for number, part in enumerate(parts):
                last = digest if number == len(parts) - 1 else b""
                await self._propose_part(restore_id, number, part, last)
        except BaseException:
            # An empty part 0 discards the parts sent so far. If it fails, the next restore discards them.
            with suppress(WeftError):
                await self._propose_part(restore_id, 0, [], b"")
            raise

    async def _propose_part(self, restore_id: bytes, number: int, part: list[bytes], digest: bytes) -> None:
        await self._writer.propose(lambda stamp: restore_part(stamp, restore_id, number, part, digest))


def _split_into_parts(records: list[bytes]) -> list[list[bytes]]:
    parts: list[list[bytes]] = [[]]
    size = 0
    for record in records:
        if parts[-1] and size + len(record) > PART_BYTES:
            parts.append([])
            size = 0
        parts[-1].append(record)
        size += len(record)
    return parts
