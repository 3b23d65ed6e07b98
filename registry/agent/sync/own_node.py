"""Adds the agent's node to a forwarded request, because the server would otherwise assume its own node.

The agent uses only parameters that a client could send itself. So the name grants no right, it is part of
every cache key, and it survives the hop from a follower to the leader.
"""

import asyncio
from contextlib import suppress
from urllib.parse import quote, unquote_plus

import orjson

from weft.formats.json_body import Undecodable, decode_object
from weft.formats.json_fields import by_canonical_key

from ...api.http.handling import AGENT_NODE
from ...catalog.tables.checks import NODE_ALIVE_ID
from .anti_entropy import AntiEntropy
from .server_client import ServerClient

SYNC_TIMEOUT_S = 3.0  # the longest wait for a sync, in case a server hangs; it normally takes milliseconds
_ABOUT_OWN_NODE = ("/v1/agent/members", "/v1/impact/instances", "/v1/mesh/enforcement")
_CHECK_LISTS = ("checks", "nodechecks")


class OwnNode:
    """Adds the agent's node to forwarded requests. With `has_lease`, the node has a `serfHealth` check."""

    def __init__(self, sync: AntiEntropy, servers: ServerClient, *, has_lease: bool) -> None:
        self._sync = sync
        self._servers = servers
        self._has_lease = has_lease

    @property
    def has_pending_changes(self) -> bool:
        """Whether a request should wait for a local change to reach the servers. False on a cut-off agent,
        because the holder of a lock must get its errors at once."""
        return self._sync.has_pending_changes and not self._servers.is_cut_off

    async def wait_for_sync(self) -> bool:
        """Waits for the sync, because Consul's clients refer to a new check in their very next request.
        Returns whether the servers have all local changes."""
        with suppress(TimeoutError):
            async with asyncio.timeout(SYNC_TIMEOUT_S):
                return await self._sync.flush()
        return False

    def add_node_name(
        self, method: str, path: str, target: str, body: bytes | None
    ) -> tuple[str, bytes | None]:
        """Returns `target` and `body`, with this node's name added as needed. `path` is the decoded path."""
        node = self._sync.node.name
        if method == "GET":
            return add_node_to_query(node, path, target), body
        if path == "/v1/session/create":
            return target, add_node_to_session(node, body or b"", has_lease=self._has_lease)
        return target, body


def add_node_to_query(node: str, path: str, target: str) -> str:
    """Replaces `near=_agent` by the node's name. Also adds the name where the answer depends on it."""
    asks_node = path in _ABOUT_OWN_NODE or (path.startswith("/v1/query/") and path.endswith("/execute"))
    if not asks_node and "_agent" not in target and "%" not in target:
        return target
    raw_path, _, query = target.partition("?")
    name = quote(node, safe="")
    parts = [f"{AGENT_NODE}={name}"] if asks_node else []  # goes first, as the first value wins
    parts += [
        f"near={name}" if unquote_plus(parameter) == "near=_agent" else parameter
        for parameter in query.split("&")
        if parameter
    ]
    return f"{raw_path}?{'&'.join(parts)}" if parts else raw_path


def add_node_to_session(node: str, body: bytes, *, has_lease: bool) -> bytes:
    """Sets the default node in a `session/create` body. Leaves an invalid body for the server to refuse."""
    try:
        given = by_canonical_key(decode_object(body) if body.strip() else {}, Undecodable)
    except Undecodable:
        return body
    session = dict(given.values())
    spelling = {name: key for name, (key, _) in given.items()}
    node_key = spelling.get("node", "Node")
    if session.get(node_key) not in (None, "", node):
        return body
    session[node_key] = node
    if not has_lease:
        for key in (spelling.get(name, name) for name in _CHECK_LISTS):
            checks = session.get(key)
            if isinstance(checks, list):
                session[key] = [check_id for check_id in checks if check_id != NODE_ALIVE_ID]
            elif checks is None:
                session[key] = []
    return orjson.dumps(session)
