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
from ..http import parameters
from ..http.blocking import JITTER_DIVISOR, wait_for_change
from ..http.declare import Routes
from ..http.errors import NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Header
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import diagnostic
from .common_parameters import ID, READS_SERVICE

ROUTES = Routes("agent")
_HASH = parameters.text("hash", "Block while this is the `ContentHash`.")
_XDS = parameters.flag("xds", "Add the xDS port. It needs `service:write` on the service behind the proxy.")


@ROUTES.add(
    "GET /v1/agent/service/{id}",
    IN_HANDLER,
    LocalService,
    READS_SERVICE,
    ID,
    _HASH,
    parameters.WAIT,
    _XDS,
    Header("X-Consul-ContentHash"),
    NOT_FOUND,
    diagnostic,
)
async def get_service(call: Call) -> Reply:
    """Read an instance."""
    name = call.require_name("Missing service ID")
    client_hash = _HASH.of(call.query)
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
        # The token is resolved again, in case it was revoked.
        caller = await wait_for_change(call, (watch_node(parts.agent.node.name),), index, left_s)


def _render_service(call: Call, caller: Caller, name: str) -> LocalService:
    try:
        row = call.parts.agent.service(name)
    except UnknownService:
        raise NotFound(f"unknown service ID: {name}") from None
    caller.require_hiding_name("service", row.name, Access.READ)
    shown = cast(LocalService, render_agent_service(row))  # its hash comes last
    # Adds the xDS port, because a service's token may not read it from `/v1/agent/self`.
    if _XDS.of(call.query):
        require_identity(caller, row)
        shown["xDS"] = {"Node": row.node, "Port": call.parts.xds_port()}
    shown["ContentHash"] = content_hash(shown)
    return shown


def content_hash(shown: LocalService) -> str:
    return hashlib.sha256(orjson.dumps(shown, option=orjson.OPT_SORT_KEYS)).hexdigest()[:16]
