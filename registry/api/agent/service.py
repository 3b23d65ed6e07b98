"""`/v1/agent/service/:id`: one service of this node.

`?hash=` blocks until the service's definition changes. A change of a check does not end the wait.
"""

import hashlib
from typing import cast

import orjson

from weft.answers.agent import LocalService

from ...acl.access import Access
from ...acl.caller import Caller
from ...catalog.render import render_agent_service
from ...catalog.tables.nodes import watch_node
from ...local_services.errors import UnknownService
from ...local_services.permission import require_identity
from ..http.blocking import JITTER_DIVISOR, wait_for_change
from ..http.errors import NotFound
from ..http.handling import Call
from ..http.respond import Reply


async def get_service(call: Call) -> Reply:
    """Returns a local service. With `?hash=`, blocks until the service's hash differs.

    The query watches only this node. It resolves the token again after each wait, in case it was revoked.
    `?xds` adds the xDS port, and needs service:write on the service behind the proxy.
    """
    name = call.require_name("Missing service ID")
    client_hash = call.query.text("hash")
    parts = call.parts
    wait_s = call.query.wait_s() * (1 + parts.random() / JITTER_DIVISOR)
    deadline = parts.clock.monotonic() + wait_s
    caller = call.caller
    while True:
        index = parts.log.view().index
        shown = _render_service(call, caller, name)
        left_s = deadline - parts.clock.monotonic()
        if shown["ContentHash"] != client_hash or left_s <= 0:
            return call.json(shown, {"X-Consul-ContentHash": shown["ContentHash"]})
        caller = await wait_for_change(call, (watch_node(parts.agent.node.name),), index, left_s)


def _render_service(call: Call, caller: Caller, name: str) -> LocalService:
    try:
        row = call.parts.agent.service(name)
    except UnknownService:
        raise NotFound(f"unknown service ID: {name}") from None
    caller.require_hiding_name("service", row.name, Access.READ)
    shown = cast(LocalService, render_agent_service(row))  # its hash comes last
    # Adds the xDS port, because a service's token may not read it from `/v1/agent/self`.
    if call.query.flag("xds"):
        require_identity(caller, row)
        shown["xDS"] = {"Node": row.node, "Port": call.parts.xds_port()}
    shown["ContentHash"] = content_hash(shown)
    return shown


def content_hash(shown: LocalService) -> str:
    return hashlib.sha256(orjson.dumps(shown, option=orjson.OPT_SORT_KEYS)).hexdigest()[:16]
