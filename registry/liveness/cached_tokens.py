"""Tells which agents may have a token in their cache, by which they go while they are cut off. Sans-IO.

An agent lists its cache in heartbeats. It may look up a further token at any server, and be cut off before
its next heartbeat. So each server also remembers the look-ups, and only all servers together can clear it.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Container, Sequence
from typing import NamedTuple

from weft.pb.server.v1.server_pb2 import Sightings

ANY = "*"
CACHED_MAX = 4096  # tokens at one agent; it clears a full cache
OVERLAP_S = 2.0  # the answer to a look-up may still be on its way while a heartbeat leaves


def machine_token_name(node: str) -> str:
    """The name of all tokens that run instances on the node, such as local secrets. Others go by accessor."""
    return f"machine/{node}"


class _Listing(NamedTuple):
    names: frozenset[str]
    at: float


class CachedTokens:
    """What one server has learned since `started`. All times are on one monotonic clock."""

    def __init__(self, started: float) -> None:
        self._started = started
        self._listed: dict[str, _Listing] = {}
        self._looked_up = defaultdict[str, dict[str, float]](dict)  # by node and name, the oldest first
        self._created: dict[str, float] = {}  # by accessor, the oldest first

    def on_creation(self, accessor_id: str, now: float) -> None:
        self._created.setdefault(accessor_id, now)
        if len(self._created) > CACHED_MAX:
            del self._created[next(iter(self._created))]

    def age_s(self, names: Collection[str], now: float) -> float:
        """Returns how long the oldest of these tokens has existed. It is infinite if that is not known."""
        return now - min(self._created.get(name, -math.inf) for name in names)

    def on_heartbeat(self, node: str, names: frozenset[str], now: float) -> None:
        self._listed[node] = _Listing(names, now - OVERLAP_S)

    def on_stop(self, node: str, now: float) -> None:
        """An agent keeps its cache only in memory."""
        self._listed[node] = _Listing(frozenset(), now)
        self._looked_up.pop(node, None)

    def on_look_up(self, node: str, name: str, now: float) -> None:
        recent = self._looked_up[node]
        recent.pop(name, None)
        recent[name] = now
        if len(recent) > CACHED_MAX:
            del recent[next(iter(recent))]

    def retain_members(self, members: Container[str]) -> None:
        for by_node in self._listed, self._looked_up:
            for node in [node for node in by_node if node not in members]:
                del by_node[node]

    def sightings(self, names: frozenset[str], now: float) -> Sightings:
        found = Sightings(uptime_s=now - self._started)
        for node, recent in self._looked_up.items():
            if times := [recent[name] for name in (recent if ANY in names else names) if name in recent]:
                found.with_s[node] = now - max(times)
        for node, listing in self._listed.items():
            age_s = now - listing.at
            if ANY in listing.names or (listing.names if ANY in names else names & listing.names):
                found.with_s[node] = min(age_s, found.with_s.get(node, age_s))
            else:
                found.without_s[node] = age_s
        return found


def may_have_cached(
    node: str, servers: Sequence[Sightings | None], stopped_s: float | None, age_s: float = math.inf
) -> bool:
    """`servers` has None for one that has not answered.

    `stopped_s` is the age of an orderly stop, and `age_s` that of the tokens.
    """
    known: Collection[Sightings] = [server for server in servers if server]
    with_s = min((server.with_s.get(node, math.inf) for server in known), default=math.inf)
    if stopped_s is not None:
        return with_s < stopped_s
    if len(known) < len(servers):
        return True
    without_s = min(age_s, *(server.without_s.get(node, math.inf) for server in known))
    return without_s >= min(with_s, *(server.uptime_s for server in known))
