"""Blocking reads of ACLs."""

import dataclasses
from functools import wraps
from typing import cast

from msgspec.structs import replace

from ...catalog.acl_rules import WATCH_ACL
from ..http.blocking import JITTER_DIVISOR, wait_for_change
from ..http.current_caller import refresh_caller
from ..http.declare import with_facts
from ..http.errors import NotFound
from ..http.handling import Call, CallHandler
from ..http.parameters import INDEX, WAIT
from ..http.respond import Reply, error_reply
from ..http.route import Route, with_meta


def blocking(route: Route) -> Route:
    """Makes `?index=` block until the answer changes. All ACLs share one index."""
    handler = cast(CallHandler, route.handler)

    @wraps(handler)
    async def read(call: Call) -> Reply:
        parts = call.parts
        after_index = INDEX.of(call.query)
        deadline = parts.clock.monotonic() + WAIT.of(call.query) * (1 + parts.random() / JITTER_DIVISOR)
        index, reply = await _read_with_index(handler, call)
        old_body = reply.body if index <= after_index else None
        while after_index and reply.body == old_body and (left_s := deadline - parts.clock.monotonic()) > 0:
            await wait_for_change(call, (WATCH_ACL,), index, left_s)
            # Confirm the state with the leader: a server cut off during the wait must show no secret.
            if call.is_current:
                await parts.log.read_index()
            call = replace(call, caller=await refresh_caller(call))
            route.guard.check(call.caller, call.name, parts.agent.node.name)
            index, reply = await _read_with_index(handler, call)
        return replace(reply, headers={**reply.headers, "X-Consul-Index": str(index)})

    return with_facts(with_meta(dataclasses.replace(route, handler=read)), INDEX, WAIT)


async def _read_with_index(handler: CallHandler, call: Call) -> tuple[int, Reply]:
    index = call.parts.log.view().index_of(WATCH_ACL)
    try:
        return index, await handler(call)
    except NotFound as error:  # the query waits for the object to be created
        return index, error_reply(error)
