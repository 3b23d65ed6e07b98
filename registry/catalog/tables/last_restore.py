"""Records the last restore or recovery, which distinguishes this cluster from an empty or an older one."""

from dataclasses import dataclass, replace

from weft.kernel.addresses import join_host_port
from weft.protocol.lineage import Lineage

from ..columns import Layout
from ..draft import Draft
from ..servers import GRPC_META, ID_META, server_rows
from ..state import State
from ..table import Single
from .authority import read_authority
from .nodes import NODES

FORMER_SERVERS_MAX = 16


@dataclass(frozen=True, slots=True)
class LastRestore:
    """The record of the cluster's last restore or recovery.

    `index` is the log index of the restore command. `branch` and `time_ms` tell this cluster from the one
    that it replaced (see `Lineage`). `former_servers` are the gRPC addresses at which the servers of that old
    cluster may still run. Leaves that it issued or revoked without our knowledge may be valid until
    `unrecorded_until_ms`.
    """

    index: int
    branch: str = ""
    time_ms: int = 0
    former_servers: tuple[str, ...] = ()
    unrecorded_until_ms: int = 0


LAST_RESTORE: Single[LastRestore | None] = Single(Layout("last_restore", LastRestore), place=61, default=None)
_NEVER = LastRestore(0)


def lineage_of(state: State) -> Lineage:
    row = state[LAST_RESTORE] or _NEVER
    return Lineage(state.cluster.trust_domain if state.cluster else "", row.branch, row.time_ms)


def record_restore(draft: Draft, before: State, restore_id: str) -> None:
    """Records a restore in the draft, which holds the snapshot's state. `before` is the replaced state.

    A restore of another cluster's snapshot begins a new branch of that cluster's history, named `restore_id`.
    """
    saved = draft.state
    is_same_cluster = before.cluster == saved.cluster
    last = (before[LAST_RESTORE] if is_same_cluster else None) or _NEVER
    time_ms = max(draft.now_ms, last.time_ms + 1, lineage_of(saved).restored_ms + 1)
    if is_same_cluster:
        draft.put_single(LAST_RESTORE, replace(last, index=draft.index, time_ms=time_ms))
    else:
        former = _former_servers(saved, {row.meta[ID_META] for row in server_rows(before)})
        until_ms = _leaves_end_ms(saved, draft.now_ms)
        draft.put_single(LAST_RESTORE, LastRestore(draft.index, restore_id, time_ms, former, until_ms))


def with_recovery(state: State, survivor_id: str, branch: str, now_ms: int) -> State:
    """Returns `state` with a record of a recovery from one remaining server, `survivor_id`.

    The recovery begins a new branch of the cluster's history, named `branch`.
    """
    last = state[LAST_RESTORE] or _NEVER
    time_ms = max(now_ms, state.time_ms, last.time_ms + 1)
    former = _former_servers(state, {survivor_id})
    row = LastRestore(state.index, branch, time_ms, former, _leaves_end_ms(state, now_ms))
    return state.replace(slots=state.slots | {LAST_RESTORE: row})


def _leaves_end_ms(state: State, now_ms: int) -> int:
    return now_ms + read_authority(state).rows.settings.leaf_ttl_ms


def _former_servers(state: State, own_ids: set[str]) -> tuple[str, ...]:
    addresses = [
        join_host_port(row.address or node.address, row.meta[GRPC_META])
        for row in server_rows(state)
        if row.meta[ID_META] not in own_ids and row.meta.get(GRPC_META)
        if (node := state[NODES].get((row.node,)))
    ]
    earlier = (state[LAST_RESTORE] or _NEVER).former_servers
    return tuple(dict.fromkeys((*addresses, *earlier)))[:FORMER_SERVERS_MAX]
