"""Lists the machines, proxies, peers and join tokens that still need the servers' old root CA. Sans-IO.

Only a confirmation counts: whoever is off or cut off is named, although it may have the new root.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from weft.pb.server.v1.server_pb2 import RootsResponse
from weft.protocol.server_tokens import MADE_BY_INIT

from ..catalog.state import State
from ..catalog.tables.cluster_secrets import SERVER_ROOTS
from ..catalog.tables.credentials import CREDENTIALS
from ..catalog.tables.join_tokens import JoinToken
from ..catalog.tables.members import MEMBERS, has_left
from ..catalog.tables.peer_links import PEER_LINKS
from ..catalog.tables.services import split_instance_key
from ..raft.config import Member

NOT_CONNECTED = "is off or cut off"
NOT_SAVED = "has not saved the new root"


class Evidence(NamedTuple):
    """`peers` tells for each connected peer whether it has stored the new root."""

    servers: Sequence[RootsResponse]
    peers: Mapping[str, bool]
    dropped_servers: Sequence[Member]
    live_join_tokens: Sequence[JoinToken]


def find_dependants(state: State, evidence: Evidence, now_ms: int) -> list[str]:
    return [
        *(
            f"the server {member.address} was dropped, and could not return"
            for member in evidence.dropped_servers
        ),
        *_machines(state, evidence.servers),
        *_peers(state, evidence.peers, now_ms),
        *_join_tokens(state, evidence.live_join_tokens),
    ]


def _machines(state: State, servers: Sequence[RootsResponse]) -> Iterator[str]:
    """A machine that is off is named once, and not with each of its proxies."""
    agents = _of_all(server.agents for server in servers)
    proxies = _of_all(server.proxies for server in servers)
    absent = set[str]()
    for member in state[MEMBERS].values():
        if has_left(state, member):
            continue
        if member.node not in agents:
            absent.add(member.node)
            yield f"the machine {member.node} {NOT_CONNECTED}"
        elif not agents[member.node]:
            yield f"the agent of {member.node} {NOT_SAVED}: upgrade it, or repair its disk"
    for credential in state[CREDENTIALS].values():
        key = credential.instance_key
        if proxies.get(key) is False:
            yield f"the proxy of {key} {NOT_SAVED}: upgrade it, or restart it with a new credential"
        elif key not in proxies and split_instance_key(key)[1] not in absent:
            yield f"the proxy of {key} {NOT_CONNECTED}"


def _of_all(answers: Iterable[Mapping[str, bool]]) -> dict[str, bool]:
    """A proxy may have several processes, at several servers."""
    joined: dict[str, bool] = {}
    for answer in answers:
        for name, has_saved in answer.items():
            joined[name] = has_saved and joined.get(name, True)
    return joined


def _peers(state: State, connected: Mapping[str, bool], now_ms: int) -> Iterator[str]:
    """Only a peer that dials verifies our servers."""
    for link in state[PEER_LINKS].values():
        if link.token_digest and link.token_expires_ms > now_ms:
            yield f"the peering token for {link.name} is unused, and may lack the new root"
        if link.dials or not link.may_connect:
            continue
        if link.name not in connected:
            yield f"the peer {link.name} is not connected"
        elif not connected[link.name]:
            yield f"the peer {link.name} has not confirmed the new root: upgrade it"


def _join_tokens(state: State, tokens: Iterable[JoinToken]) -> Iterator[str]:
    for token in tokens:
        # The servers renew their own `agents.join`, so only a copy that is in use matters.
        is_in_use = token.redeemed_by or token.description != MADE_BY_INIT
        may_admit = token.reusable or not token.redeemed_by
        if is_in_use and may_admit and token.created_ms < state[SERVER_ROOTS].changed_ms:
            yield f"the join token {token.id} pins only the old root"
