"""Restores a snapshot by proposing it to the log in parts. The state changes only with the last part."""

import asyncio
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

import structlog

from ca.sealing import Keyring
from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.command_pb2 import RestoreTerms
from weft.protocol.overrides import override_id

from ..catalog.restore import RESTORE_ID_BYTES, digest_of, restore_part
from ..catalog.rules_digest import digest_of_rules
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.services import watch_service
from ..catalog.upgrade_gate import is_upgraded
from ..cluster.errors import RestoreLocksOut
from ..cluster.servers import registered_servers
from ..errors import NotAccepted
from ..identity.cluster_secrets import ClusterSecrets
from ..replica.attempts import preparing
from ..replica.limits import SNAPSHOT_SLICE_S
from ..replica.port import Log
from ..replica.slicing import run_in_slices
from ..replica.writer import Entropy, Writer
from .rehearsal import Effects, Rehearsal
from .replaced import Copy, ReplacedStates
from .restore_checks import (
    check_cluster,
    check_key,
    decode_secret_tables,
    keyring_after_restore,
    undecryptable_tokens,
)

log = structlog.get_logger(__name__)

PART_BYTES = 256 * 1024  # the size of one part: far below the command limit, and quick to replicate
# How long to wait for the servers to register again; a server may die during the restore.
REGISTER_TIMEOUT_S = 10.0


class RestoreRequest(NamedTuple):
    """Who asks for a restore, and what they have agreed to."""

    accessor_id: str
    replaces_cluster: bool  # another cluster's snapshot may overwrite a cluster that is in use
    accepted: Collection[str]  # the ids of refusals
    revives_secrets: bool
    may_end: bool  # instances and agents end without a refusal, as Consul's clients expect


class Restorer:
    def __init__(
        self,
        replica: Log,
        writer: Writer,
        keyring: Keyring,
        entropy: Entropy,
        rehearsal: Rehearsal,
        replaced: ReplacedStates,
    ) -> None:
        self._replaced = replaced
        self._rehearsal = rehearsal
        self._log = replica
        self._writer = writer
        self._keyring = keyring
        self._entropy = entropy

    async def restore(
        self, records: list[bytes], shared: ClusterSecrets, request: RestoreRequest
    ) -> tuple[Effects | None, Copy]:
        """Replaces the state with the snapshot's. `shared` is the content of this server's `servers.join`.

        Returns what that did to access (None for another cluster's snapshot), and the replaced state's copy.

        Raises NotAccepted, RestoreLocksOut, OperatorKeyMissing, OtherCluster, ArchiveInvalid, the errors of
        `Log.propose`, Conflict if another restore has begun or the rules have changed, and InvalidCommand if
        the snapshot does not fit.
        """
        saved = await asyncio.to_thread(decode_secret_tables, records)
        keyring = keyring_after_restore(saved, self._keyring, shared)
        check_key(saved, keyring)
        await self._log.read_index()
        before = self._log.view()
        if not request.replaces_cluster:
            check_cluster(saved, before)
        effects = None
        terms = None
        if saved.cluster and saved.cluster == before.cluster:
            effects, terms = await self._check_access(before, records, request)
        copy = await self._replaced.keep(self._writer.now_ms(), restored_bytes=sum(map(len, records)))
        servers = self._live_server_ids()
        await self._propose_parts(records, terms)
        await self._wait_for_servers(servers)
        log.warning("the state was restored from a snapshot", records=len(records))
        if effects and effects.revived:
            kinds = Counter(secret.kind for secret in effects.revived)
            log.warning("snapshot restore reinstated revoked secrets", counts=dict(kinds))
        for key, tokens in undecryptable_tokens(saved, keyring).items():
            log.warning("operator key for restored tokens is missing", key=key, tokens=tokens)
        return effects, copy

    async def _check_access(
        self, before: State, records: list[bytes], request: RestoreRequest
    ) -> tuple[Effects, RestoreTerms]:
        """Returns what the restore will do, and its command's terms. Raises NotAccepted, RestoreLocksOut."""
        terms = RestoreTerms(revives_secrets=request.revives_secrets, accessor_id=request.accessor_id)
        terms.keeps_certificates = not request.revives_secrets and is_upgraded(before)  # 0.6.0 lacks it
        effects = await self._rehearsal.run(before, records, terms, self._writer.now_ms())
        if effects.locks_out:
            raise RestoreLocksOut
        terms.rules_digest = await run_in_slices(digest_of_rules(before), SNAPSHOT_SLICE_S, lasting=False)
        ends = () if request.may_end else effects.access.ends
        findings = [str(finding) for finding in (*effects.access.gains, *ends)]
        findings += (f"this revives the {secret}" for secret in effects.revived)
        needed = override_id([*findings, terms.rules_digest, await asyncio.to_thread(digest_of, records)])
        if findings and needed not in request.accepted:
            raise NotAccepted(findings, needed)
        return effects, terms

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

    async def _propose_parts(self, records: list[bytes], terms: RestoreTerms | None) -> None:
        digest = await asyncio.to_thread(digest_of, records)
        restore_id = self._entropy(RESTORE_ID_BYTES)
        try:
            *earlier, last = _split_into_parts(records)
            for number, part in enumerate(earlier):
                await self._propose_part(restore_id, number, part)
            await self._writer.propose(
                lambda stamp: restore_part(stamp, restore_id, len(earlier), last, digest, terms)
            )
        except BaseException:
            # An empty part 0 discards the parts sent so far. If it fails, the next restore discards them.
            with suppress(WeftError):
                await self._propose_part(restore_id, 0, [])
            raise

    async def _propose_part(self, restore_id: bytes, number: int, part: list[bytes]) -> None:
        with preparing():
            await self._writer.propose(lambda stamp: restore_part(stamp, restore_id, number, part))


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
