"""Waits until peers have applied a change of shared roles or tokens."""

import time
from collections.abc import Callable, Collection

from weft.answers.acl import RoleSharing
from weft.api_client.client import ApiClient
from weft.protocol.peers import HOLDING_PEERS

CONFIRM_S = 5.0  # a connected peer needs a round trip, and one that reconnects a second more


def peer_statuses(api: ApiClient) -> dict[str, RoleSharing]:
    statuses: list[RoleSharing] = api.get("/v1/acl/peers")
    return {status["Peer"]: status for status in statuses}


def await_peers(
    api: ApiClient, peers: Collection[str], is_done: Callable[[RoleSharing, RoleSharing], object]
) -> list[str]:
    """Polls the peers' role-sharing status until `is_done` holds for each of them, or a few seconds pass.

    Returns the peers that are not done in time. `is_done` gets a peer's first and newest status.
    """
    ends = time.monotonic() + CONFIRM_S
    first = now = peer_statuses(api) if peers else {}
    while True:
        left = [
            peer
            for peer in sorted(peers)
            if not (peer in first and peer in now and is_done(first[peer], now[peer]))
        ]
        if not left or time.monotonic() > ends:
            return left
        time.sleep(0.05)
        now = peer_statuses(api)


def unconfirmed_peers(api: ApiClient, peers: Collection[str]) -> list[str]:
    """Returns the peers that do not confirm in time that they have all ACL changes so far."""
    return await_peers(
        api, peers, lambda first, now: now["Export"]["ConfirmedIndex"] >= first["Export"]["Index"]
    )


def affected_peers(api: ApiClient) -> set[str]:
    """Returns the peers that may have a copy of the ACL object that `api`'s last request changed."""
    return set(filter(None, api.response_headers.get(HOLDING_PEERS, "").split(",")))
