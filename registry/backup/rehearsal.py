"""Dry-runs the restore of a cluster's own snapshot, to learn who would gain or lose access by it."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.pb.catalog.v1.command_pb2 import RestoreTerms

from ..catalog.restore import rehearse_restore
from ..catalog.schema import new_draft
from ..catalog.snapshot import decode_steps
from ..catalog.state import State
from ..catalog.tables.cluster_version import version_of
from ..changes.access.finding import States
from ..cluster.errors import ArchiveInvalid
from ..effects.changed import share_equal_rows
from ..effects.effect import COMPARED_TABLES, Defaults, Effect, find_effect
from ..effects.rights import RightsComparison
from ..errors import LogCorrupt
from ..identity.authenticator import Authenticator
from ..replica.limits import FREED_LEAVES, SNAPSHOT_SLICE_S
from ..replica.slicing import run_in_slices
from .revived import Secret, find_dropped_secrets, find_lost_secrets, find_revived_secrets


class Effects(NamedTuple):
    """What a restore does to access. `locks_out` means that no lasting token can write ACLs after it."""

    access: Effect
    revived: list[Secret]
    still_revoked: list[Secret]
    lost: list[Secret]
    locks_out: bool


def effect_of_restore(before: State, after: State, defaults: Defaults) -> Steps[Effect]:
    shared = yield from share_equal_rows(States(before, after), COMPARED_TABLES)
    return (yield from find_effect(States(before, shared), defaults))


class Rehearsal(NamedTuple):
    """`acl` is None without access control. `default_allow` applies if no intention matches."""

    acl: Authenticator | None
    default_allow: bool

    async def run(self, before: State, records: Sequence[bytes], terms: RestoreTerms, now_ms: int) -> Effects:
        """Raises ArchiveInvalid, InvalidCommand."""
        leaves: list[object] = []
        effects = await self._compare(before, records, terms, now_ms, leaves)
        while leaves:  # freeing a large state at once would block the event loop
            del leaves[-FREED_LEAVES:]
            await asyncio.sleep(0)
        return effects

    async def _compare(
        self, before: State, records: Sequence[bytes], terms: RestoreTerms, now_ms: int, leaves: list[object]
    ) -> Effects:
        try:
            saved = await run_in_slices(decode_steps(records, version_of(before)), SNAPSHOT_SLICE_S)
        except LogCorrupt as error:
            raise ArchiveInvalid(str(error)) from None
        draft = new_draft(before, before.index + 1, max(before.time_ms, now_ms))
        await run_in_slices(rehearse_restore(draft, saved, terms), SNAPSHOT_SLICE_S)
        after = draft.state
        rights = RightsComparison(before, after, default_allow=self.acl.default_allow) if self.acl else None
        defaults = Defaults(self.default_allow, self.acl.default_allow if self.acl else None)
        access = await run_in_slices(
            effect_of_restore(before, after, defaults), SNAPSHOT_SLICE_S, lasting=False
        )
        locks_out = await run_in_slices(
            self._locks_out(before, after, rights), SNAPSHOT_SLICE_S, lasting=False
        )
        still_revoked = await asyncio.to_thread(find_dropped_secrets, saved, before, after, now_ms)
        lost = await asyncio.to_thread(find_lost_secrets, before, after, now_ms)
        revived = await asyncio.to_thread(find_revived_secrets, after, before, now_ms)
        leaves += saved.tree_leaves() + after.tree_leaves()
        return Effects(access, revived, still_revoked, lost, locks_out)

    def _locks_out(self, before: State, after: State, rights: RightsComparison | None) -> Steps[bool]:
        if rights is None or (self.acl and self.acl.management):  # the servers' own token always works
            return False
        return (yield from rights.has_manager(before)) and not (yield from rights.has_manager(after))
