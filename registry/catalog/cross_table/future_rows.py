"""Corrects timestamps that lie in the future after the log's time was set back.

The clock that sets the time back may be the wrong one. So nothing here ends a certificate or a revocation.
"""

from collections.abc import Generator
from dataclasses import replace
from typing import Any

from ..draft import Draft
from ..rows import with_values
from ..table import Index, Table
from ..tables.acl_tokens import TOKENS, TOKENS_BY_EXPIRY
from ..tables.authority import cap_retirement_time
from ..tables.join_tokens import JOIN_TOKENS
from ..tables.kv import LOCK_DELAYS
from ..tables.last_backup import LAST_BACKUP
from ..tables.log_time import is_ahead
from ..tables.members import MEMBERS
from ..tables.peer_health import PEER_HEALTH
from ..tables.sessions import LOCK_DELAY_MS_MAX
from ..tables.virtual_addresses import FREED_ADDRESSES, REUSE_DELAY_MS


def clamp_timers(draft: Draft) -> Generator[None]:
    """Moves back the start of each timer, such as a lock delay, from the future to now."""
    before = draft.state.mutable_copy()
    now_ms = draft.now_ms
    cap_retirement_time(draft)
    if before[LAST_BACKUP].time_ms > now_ms:
        draft.put_single(LAST_BACKUP, replace(before[LAST_BACKUP], time_ms=now_ms))
    for delay in before[LOCK_DELAYS].values():
        if delay.until_ms > now_ms + LOCK_DELAY_MS_MAX:
            draft.put(LOCK_DELAYS, replace(delay, until_ms=now_ms + LOCK_DELAY_MS_MAX))
        yield
    for freed in before[FREED_ADDRESSES].values():
        if freed.until_ms > now_ms + REUSE_DELAY_MS:
            draft.delete(FREED_ADDRESSES, freed)
            draft.put(FREED_ADDRESSES, replace(freed, until_ms=now_ms + REUSE_DELAY_MS))
        yield
    for member in before[MEMBERS].values():
        if member.silent_ms > now_ms:
            draft.put(MEMBERS, replace(member, silent_ms=now_ms))
        yield
    for health in before[PEER_HEALTH].values():
        if health.fresh_ms > now_ms:
            draft.put(PEER_HEALTH, replace(health, fresh_ms=now_ms))


def clamp_token_times(draft: Draft) -> Generator[None]:
    """Moves a token's creation time from the future to now. The token keeps its TTL."""
    before = draft.state.mutable_copy()
    now_ms = draft.now_ms
    kinds: tuple[tuple[Table[Any], Index[Any]], ...] = (TOKENS, TOKENS_BY_EXPIRY), (JOIN_TOKENS, JOIN_TOKENS)
    for table, expiring in kinds:
        for row in before[expiring].values():
            if is_ahead(row.created_ms, now_ms):
                expires_ms = now_ms + row.expires_ms - row.created_ms
                draft.put(table, with_values(row, created_ms=now_ms, expires_ms=expires_ms))
            yield
