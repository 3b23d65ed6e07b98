"""Warnings for ACL writes: unreachable peers that still hold the old object."""

import dataclasses
import json
from collections.abc import Callable, Iterable
from functools import wraps
from typing import cast

from msgspec.structs import replace

from weft.protocol.peers import HOLDING_PEERS
from weft.protocol.warning_header import WARNINGS, warning_header

from ...catalog.cross_table.login_tokens import tokens_of_rule
from ...catalog.state import State
from ...catalog.tables.acl_binding_rules import BINDING_RULES
from ...catalog.tables.acl_roles import ROLES
from ...catalog.tables.acl_tokens import TOKENS, get_token
from ...catalog.tables.peer_health import health_of
from ...catalog.tables.peerings import established_peer
from ...catalog.tables.shared_roles import exported_to, peers_with_token
from ..http.declare import Option, with_facts
from ..http.handling import Call, CallHandler
from ..http.operation import WARNS, Header
from ..http.respond import Reply
from ..http.route import Route
from .context import latest_state

Holders = Callable[[State, Call], set[str]]
"""Returns the peers that may hold the object of a request."""


def warns_of(holders: Holders) -> Option:
    """Makes a write name the peers that may hold the old object, and warn of those that are cut off."""

    def option(route: Route) -> Route:
        handler = _with_warnings(cast(CallHandler, route.handler), holders)
        return with_facts(dataclasses.replace(route, handler=handler), WARNS, Header(HOLDING_PEERS))

    return option


def _with_warnings(handler: CallHandler, holders: Holders) -> CallHandler:
    @wraps(handler)
    async def write(call: Call) -> Reply:
        peers = sorted(holders(latest_state(call), call))
        reply = await handler(call)
        state = latest_state(call)
        if peered := [peer for peer in peers if established_peer(state, peer)]:
            reply = replace(reply, headers={**reply.headers, HOLDING_PEERS: ",".join(peered)})
        return add_warnings(reply, offline_peer_warnings(state, peers))

    return write


def add_warnings(reply: Reply, texts: Iterable[str]) -> Reply:
    earlier = json.loads(reply.headers.get(WARNINGS, "[]"))
    return replace(reply, headers={**reply.headers, **warning_header([*earlier, *texts], "see weft doctor")})


def offline_peer_warnings(state: State, peers: list[str]) -> list[str]:
    return [
        f"{peer} is cut off, so the old permissions may apply there until its --max-stale has passed. "
        "To revoke them now, run there: weft acl token block, or weft acl peer reject"
        for peer in peers
        if not health_of(state, peer).is_live
    ]


def token_peers(state: State, call: Call) -> set[str]:
    """Returns the peers that may hold a copy of the token that the request's path names.

    If the path names no token, as in a logout, it takes the caller's own token.
    """
    row = get_token(state, call.name or call.caller.accessor_id)
    return peers_with_token(state, row) if row else set()


def method_peers(state: State, call: Call) -> set[str]:
    tokens = (token for token in state[TOKENS].values() if token.auth_method == call.name)
    return {peer for token in tokens for peer in peers_with_token(state, token)}


def rule_peers(state: State, call: Call) -> set[str]:
    rule = state[BINDING_RULES].get((call.name,))
    tokens = tokens_of_rule(state, rule) if rule else ()
    return {peer for token in tokens for peer in peers_with_token(state, token)}


def role_peers(state: State, call: Call) -> set[str]:
    return set(exported_to(state, (call.name,)))


def policy_peers(state: State, call: Call) -> set[str]:
    role_ids = tuple(role.id for role in state[ROLES].values() if call.name in role.grants.policies)
    return set(exported_to(state, role_ids))
