"""Forwards the requests that only the leader can answer."""

import asyncio
from contextlib import suppress

from multidict import CIMultiDict

from weft.kernel.aio import run_until_first
from weft.kernel.codes import Code, from_headers

from ...cluster.forward import FORWARDED
from ...errors import NotReady
from ...identity.management import token_header
from .handling import Dependencies
from .query import Query
from .request import Request
from .respond import Reply
from .route import Route

LEADER_WAIT_S = 4.0  # a session renewal waits this long for a leader: enough for two elections
POLL_INTERVAL_S = 0.1


def is_for_leader(parts: Dependencies, route: Route, query: Query) -> bool:
    leader = parts.server.to_leader if route.at_leader else None
    return leader is not None and leader.is_elsewhere and not query.flag("stale")


async def forward_to_leader(
    parts: Dependencies, route: Route, request: Request, secret: str, body: bytes
) -> Reply | None:
    """Returns the leader's reply, or None if this server has become the leader. Raises NotReady if no leader
    answers, or if the request has been forwarded once already."""
    if FORWARDED in request.headers:
        raise NotReady("the leader has changed; retry later")
    if not route.renews_session:
        return await _forward(parts, request, secret, body)
    reply: Reply | None = None

    async def attempt() -> None:
        nonlocal reply
        with suppress(NotReady):
            response = await _forward(parts, request, secret, body)
            code = from_headers(response.headers).code
            reply = None if code in (Code.NO_LEADER, Code.CUT_OFF) else response
        if reply is None:
            await asyncio.sleep(POLL_INTERVAL_S)

    async def wait_for_new_leader(leader_id: str) -> None:
        while parts.log.status().leader_id in (leader_id, ""):  # noqa: ASYNC110 - the log has no such event
            await asyncio.sleep(POLL_INTERVAL_S)

    # Retry the renewal at each new leader, so that a session survives a leader that hangs or dies.
    until = parts.clock.monotonic() + LEADER_WAIT_S
    while reply is None and not (status := parts.log.status()).is_leader:
        if parts.clock.monotonic() > until:
            raise NotReady("the cluster has no leader; retry later")
        await run_until_first(attempt(), wait_for_new_leader(status.leader_id))
    return reply


async def _forward(parts: Dependencies, request: Request, secret: str, body: bytes) -> Reply:
    leader = parts.server.to_leader
    assert leader is not None  # for the type checker
    sent = CIMultiDict(request.headers)
    sent.update(token_header(secret))  # may be this server's default token
    url = request.rel_url
    target = url.without_query_params("token").raw_path_qs if "token" in url.query else request.raw_path
    response = await leader.forward_http(request.method, target, sent, body)
    headers = dict(response.headers)
    return Reply(response.status, response.body, headers.pop("Content-Type", ""), headers)
