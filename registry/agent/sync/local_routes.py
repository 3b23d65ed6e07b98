"""The routes that an agent answers itself: those about its services, its checks and its process."""

import json
from collections.abc import Callable
from dataclasses import replace
from functools import partial, wraps
from typing import cast

from msgspec import structs

from weft.kernel.codes import Code, Coded
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.supervised import DRAIN_REASON
from weft.protocol.warning_header import WARNINGS, warning_header

from ...api.agent.common_parameters import ENABLE, REASON
from ...api.agent.membership import JOIN_PATH, SERVER_ROUTES, require_member
from ...api.agent.routes import LOCAL_ROUTES
from ...api.http.handling import Call, CallHandler
from ...api.http.permission import PER_ROW
from ...api.http.respond import Reply
from ...api.http.route import Route, get_route
from .errors import ServerRefused
from .events import PATH as EVENTS_PATH
from .events import LocalEvents
from .own_node import OwnNode
from .reserve import Reserve
from .server_client import ServerClient

UNSAVED = "the change is in force but not saved yet, so the agent's restart may undo it"
UNSYNCED = "no server answers this agent, so the catalog and callers learn of the change only when one does"
UNCONFIRMED = "the servers have not confirmed the change, so callers may not know of it yet"


def local_routes(
    servers: ServerClient, node: OwnNode, reserve: Reserve, is_cut_off: Callable[[], bool]
) -> tuple[Route, ...]:
    join = [
        replace(route, handler=partial(_join, servers)) for route in SERVER_ROUTES if route.path == JOIN_PATH
    ]
    own = [
        _with_warnings(route, node, reserve, is_cut_off)
        if route.method == "PUT" and not route.is_repeated
        else route
        for route in LOCAL_ROUTES
    ]
    return *own, *join, get_route(EVENTS_PATH, LocalEvents(servers).list_all, PER_ROW)


def _with_warnings(route: Route, node: OwnNode, reserve: Reserve, is_cut_off: Callable[[], bool]) -> Route:
    """Wraps a write route so that it responds only after it has tried to flush the write to disk.

    The response carries a warning if the write is not on disk, or if the servers are unreachable. An error
    instead would keep each instance that restarts on this machine out of service.

    Maintenance also waits for the servers, because whoever begins it is about to stop the instance. Unless it
    is a drain, it must outlast a reboot, so it fails if it is not on disk.
    """
    handler = cast(CallHandler, route.handler)
    is_maintenance = "/maintenance" in route.path

    @wraps(handler)
    async def handle(call: Call) -> Reply:
        reply = await handler(call)
        texts = list[str]()
        of_code = dict[str, str]()
        if problem := await reserve.flush():
            if is_maintenance and ENABLE.of(call.query) and REASON.of(call.query) != DRAIN_REASON:
                raise EnvironmentProblem(f"{UNSAVED}: {problem}").with_code(Code.NOT_SAVED)
            texts.append(f"{UNSAVED}: {problem}")
            of_code = Coded(Code.NOT_SAVED).headers()
        if is_cut_off():
            texts.append(UNSYNCED)
        elif is_maintenance and not await node.wait_for_sync():
            texts.append(UNCONFIRMED)
        if not texts:
            return reply
        warnings = warning_header([*texts, *json.loads(reply.headers.get(WARNINGS, "[]"))])
        return structs.replace(reply, headers={**reply.headers, **warnings, **of_code})

    return replace(route, handler=handle)


async def _join(servers: ServerClient, call: Call) -> Reply:
    """Succeeds if the address already belongs to the cluster. The agent handles this route itself, so that
    the caller needs `agent:write` on this node rather than on a server."""
    address = call.require_name("Missing address")
    response = await servers.request("GET", "/v1/status/peers", "")
    if response.status != 200:
        raise ServerRefused("failed to list the servers", response.status, response.body)
    require_member(address, response.json())
    return Reply()
