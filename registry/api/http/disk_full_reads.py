"""The reads that make up a backup. A server answers them even while its disk is full.

Such a server cannot append to its Raft log, so its state may be old. It asks the other servers and returns
the newest answer. It uses its own state if no other server has a newer one.
"""

import asyncio
import io
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import wraps
from typing import cast

import aiohttp
from msgspec import structs

from weft.kernel.outgoing.bodies import BodyTooLarge, read_all

from ...backup.archive import ARCHIVE_BYTES_MAX
from ...cluster.forward import FORWARDED
from ...cluster.servers import HTTPS_META, other_servers
from ...errors import TryAnotherServer
from ...identity.errors import CutOff
from .errors import Forbidden
from .handling import Call, CallHandler
from .read_barrier import is_disk_full, is_management_token
from .respond import Reply
from .route import Route, returns_secrets

INDEX = "X-Consul-Index"
CONSISTENCY = "X-Consul-Effective-Consistency"
CURRENT = "leader"
STALE = "stale"
# Timeout for asking another server. That server takes 3 s to notice that it has no leader, and an agent waits
# 10 s for our answer.
REQUEST_TIMEOUT_S = 6.0

Rank = tuple[bool, int]
"""The sort key of servers' answers: (whether the answer is current, the index of its state)."""


def backup_route(route: Route) -> Route:
    handler = cast(CallHandler, route.handler)

    @wraps(handler)
    async def handle(call: Call) -> Reply:
        is_full = not call.is_current and await is_disk_full(call.parts)
        is_current = call.is_current or (_is_current_sole_voter(call) if is_full else await _catch_up(call))
        if is_full and not is_current:
            token = call.token.secret
            if reply := await _fetch_from_other_servers(call, route.path, token):
                return reply
            if not is_management_token(call.parts.server, token):  # our old state may accept a deleted token
                raise CutOff
        index = call.parts.log.view().index
        reply = await handler(call)
        headers = {INDEX: str(index), CONSISTENCY: CURRENT if is_current else STALE}
        return structs.replace(reply, headers={**headers, **reply.headers})

    return replace(returns_secrets(route), handler=handle, works_with_full_disk=True)


def _is_current_sole_voter(call: Call) -> bool:
    """Whether this server has a full disk, is the sole voter and has applied its whole log. Its state is then
    current, because no write can commit without this server."""
    status = call.parts.log.status()
    return status.is_disk_full and len(status.peers) == 1 and status.applied_index == status.last_index


async def _catch_up(call: Call) -> bool:
    """Catches up with the leader and returns True, or raises NotReady. With ?stale, just returns False."""
    if call.query.flag("stale"):
        return False
    await call.parts.log.read_index()
    return True


async def _fetch_from_other_servers(call: Call, path: str, token: str) -> Reply | None:
    """Returns the newest answer of another server, or None to use our state. Raises Forbidden, NotReady."""
    client = call.parts.server.to_leader
    log = call.parts.log
    if client is None or FORWARDED in call.headers:
        return None
    async with AsyncExitStack() as stack:

        async def fetch(address: str) -> aiohttp.ClientResponse | None:
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    return await stack.enter_async_context(client.get(address, f"{path}?stale", token))
            except aiohttp.ClientError, OSError:
                return None

        addresses = (row.address(HTTPS_META) for row in other_servers(log.view(), log.status().server_id))
        answers = [answer for answer in await asyncio.gather(*map(fetch, filter(None, addresses))) if answer]
        best = max(
            (answer for answer in answers if answer.status == 200), key=_rank_by_freshness, default=None
        )
        if not (best and _rank_by_freshness(best)[0]) and any(answer.status == 403 for answer in answers):
            raise Forbidden("Permission denied: the other servers refuse this token")
        if best is None or _rank_by_freshness(best) < (False, log.view().index):
            return None
        try:
            body = await read_all(best.content, ARCHIVE_BYTES_MAX)
        except (aiohttp.ClientError, BodyTooLarge, OSError) as error:
            raise TryAnotherServer(f"failed to read another server's response ({error}); retry") from error
        headers = {
            name: best.headers[name] for name in (INDEX, CONSISTENCY, "Cache-Control") if name in best.headers
        }
        return Reply(200, b"", best.content_type, headers, file=io.BytesIO(body))


def _rank_by_freshness(answer: aiohttp.ClientResponse) -> Rank:
    return answer.headers.get(CONSISTENCY) == CURRENT, int(answer.headers.get(INDEX, "0"))
