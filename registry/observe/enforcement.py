"""Waits briefly for proxies and peers to confirm a deny or a revocation, and names those that do not.

`/v1/mesh/enforcement` reports them.
"""

import asyncio
import time
from collections.abc import Collection, Iterator
from functools import cache
from itertools import chain
from shlex import quote
from typing import NamedTuple

from weft.kernel.pacing import collect_in_slices
from weft.protocol.machines import GATEWAY_KINDS

from ..catalog.acl_rules import WATCH_ACL
from ..catalog.state import State
from ..catalog.tables.checks import LOST_NODES, NODE_ALIVE_ID
from ..catalog.tables.config_entries import routing_entries
from ..catalog.tables.credentials import CREDENTIALS
from ..catalog.tables.intentions import WILDCARD
from ..catalog.tables.last_restore import LAST_RESTORE
from ..catalog.tables.leaves import LEAVES, service_leaf_key
from ..catalog.tables.losses import Loss
from ..catalog.tables.peer_links import PEER_LINKS, PeerLink
from ..catalog.tables.revocations import REVOCATIONS, WATCH_REVOCATIONS
from ..catalog.tables.services import (
    MESH_GATEWAY,
    SERVICES,
    SERVICES_BY_CONNECT,
    SERVICES_BY_NAME,
    Service,
    sidecars_of,
)
from ..discovery_chain.validate import services_routing_to
from ..intentions.match import action_for, source_watch_keys
from ..mesh.access import ways_of
from ..mesh.endpoints import application_of
from ..mesh.gateways.egress_links import find_egress_link, replicas_of
from ..mesh.gateways.roles import as_proxy
from ..mesh.guards import all_authorizers, defaults_of
from ..mesh.narrowing import rules_index
from ..peering.links import PeerLinks
from ..peering.outbox import TRUST
from .proxies import Proxies, ProxyStatus

WAIT_S = 2.0
PAUSE_MIN_S = 0.01
PAUSE_MAX_S = 0.25
ASK_S = 4.0  # for each question to the other servers, so that a busy one is not taken for silent
LOOKUP_S = 1.0  # the same before a deregistration, which it must not hold up

PROXY = "proxy"
AGENT = "agent"
PEER = "peer"


class Place(NamedTuple):
    """A proxy, agent or peer that has not confirmed. `may_answer` means that it is worth waiting for.
    `remedy` is the command that removes it, if it may be dead."""

    kind: str
    name: str
    reason: str
    service: str = ""
    may_answer: bool = False
    remedy: str = ""


class Report(NamedTuple):
    unconfirmed: list[Place]
    told_peers: list[str]  # their servers have the revocations; nothing is known of their proxies


class _Enforcer(NamedTuple):
    row: Service
    needed_index: int


async def await_enforcement(
    state: State, loss: Loss, proxies: Proxies, links: PeerLinks, default_allow: bool
) -> Report:
    """Returns once no unconfirmed proxy or peer may still answer, or after WAIT_S and a last question."""
    ends = time.monotonic() + WAIT_S
    as_of = loss.at_index or state.index
    revoked_at = (
        min(as_of, state.index_of(WATCH_REVOCATIONS)) if loss.revoked and len(state[REVOCATIONS]) else 0
    )
    shared_at = min(as_of, state.index_of(WATCH_ACL))
    sharing = [link for link in state[PEER_LINKS].values() if link.name in loss.peers]
    enforcers: dict[str, _Enforcer] = {}
    found = chain(
        _enforcers(state, loss, default_allow), _verifiers(state, loss.revoked, revoked_at, default_allow)
    )
    for enforcer in filter(None, await collect_in_slices(found)):
        key = enforcer.row.instance_key
        enforcers[key] = max(enforcer, enforcers.get(key, enforcer), key=lambda rival: rival.needed_index)
    peers = [link for link in state[PEER_LINKS].values() if link.may_connect] if revoked_at else []
    settled = list[Place]()
    pause_s = PAUSE_MIN_S
    while True:
        needed = {key: enforcer.needed_index for key, enforcer in enforcers.items()}
        statuses, silent = await proxies.find_confirmations(needed, ASK_S)
        waiting = [place for link in peers if (place := _judge_peer(links, link, revoked_at))]
        waiting += (place for link in sharing if (place := _judge_sharing_peer(links, link, shared_at)))
        for key, enforcer in list(enforcers.items()):
            if (status := statuses.get(key)) and status.confirmed_index >= enforcer.needed_index:
                del enforcers[key]
                if (
                    revoked_at == enforcer.needed_index
                    and status.data_plane
                    and status.data_plane.name.startswith("grpc")
                ):
                    why = "proxyless gRPC accepts a revoked certificate; deny its service by an intention"
                    settled.append(_proxy_place(state, enforcer.row, why))
            else:
                waiting.append(_judge_proxy(state, enforcer.row, status, silent))
        if not any(place.may_answer for place in waiting) or time.monotonic() + pause_s >= ends:
            told = {link.name for link in peers} - {place.name for place in waiting if place.kind == PEER}
            return Report(sorted((*settled, *waiting)), sorted(told))
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_MAX_S)


def _enforcers(state: State, loss: Loss, default_allow: bool) -> Iterator[_Enforcer | None]:
    """Yields the proxies of the loss's services, and None for other rows, so that the caller can pause."""
    if WILDCARD in loss.services:
        for row in state[SERVICES].values():
            yield _Enforcer(row, loss.at_index or state.index) if _may_run(state, row) else None
        return
    for service in sorted(loss.services):
        rows = list(state[SERVICES_BY_CONNECT].prefix((service,)))
        if link := find_egress_link(state, service):
            rows += (entry.service for entry in replicas_of(state, link))
        needed = [_Enforcer(row, loss.at_index or rules_index(state, service)) for row in rows]
        gateways = (row for row in state[SERVICES_BY_NAME].prefix((service,)) if row.kind in GATEWAY_KINDS)
        needed += (_Enforcer(row, loss.at_index or state.index) for row in gateways)
        yield from (enforcer if _may_run(state, enforcer.row) else None for enforcer in needed)
        for caller in crossing_callers(state, service, default_allow):
            if caller is None or not _may_run(state, caller.row):
                yield None
            else:
                yield _Enforcer(caller.row, min(caller.since_index, loss.at_index or state.index))


def _verifiers(
    state: State, revoked: frozenset[str], revoked_at: int, default_allow: bool
) -> Iterator[_Enforcer | None]:
    """Yields the proxies that must learn of revoked certificates of these services, or else None.

    One that may neither call them nor be called by them only needs the intentions that say so.
    """

    @cache
    def needed_index(service: str) -> int:
        pairs = (pair for other in revoked for pair in ((other, service), (service, other)))
        if (
            not service
            or WILDCARD in revoked
            or any(action_for(state, *pair, default_allow)[0] != "deny" for pair in pairs)
        ):
            return revoked_at
        return min(revoked_at, rules_index(state, service))

    if not revoked_at:
        return
    for row in state[SERVICES].values():
        must_know = row.kind != MESH_GATEWAY and _may_run(state, row)  # a mesh gateway sees no certificate
        yield _Enforcer(row, needed_index(row.connects_to)) if must_know else None


def _may_run(state: State, row: Service) -> bool:
    """Whether the row is a proxy that may carry calls. One that never got a certificate cannot."""
    if row.kind == MESH_GATEWAY:
        return (row.instance_key,) in state[CREDENTIALS]
    if not row.kind:  # a native instance asks its agent about each connection
        return bool(row.connects_to) and (row.node, NODE_ALIVE_ID) in state[LOST_NODES]
    keys = {row.instance_key, (application_of(state, row) or row).instance_key}
    if state[LAST_RESTORE] and any((key,) in state[CREDENTIALS] for key in keys):
        return True  # the restore may have lost the record of its certificate
    return any(state[LEAVES].has_prefix((key,)) for key in keys)


def _judge_proxy(state: State, row: Service, status: ProxyStatus | None, silent: Collection[str]) -> Place:
    if status and status.is_too_old:
        return _proxy_place(state, row, status.refused)
    if status and not status.has_left and not status.is_stale and not status.reason:
        reason = "it has not answered yet, or its disk hangs"
        if status.other_processes:
            reason = "it has not answered yet, or an older process that lingers beside it has not"
        if status.has_unsaved_rules:
            reason = "it cannot save its rules, so a restart would undo the change; repair its disk"
        return _proxy_place(state, row, reason)._replace(may_answer=True)
    if status and not status.has_left:
        reason = "it refuses its configuration" if status.reason else "it or its server has stopped answering"
        place = _proxy_place(state, row, reason)._replace(may_answer=status.waiting and not status.is_stale)
        return place if status.reason else place._replace(remedy=_deregistration(state, row))
    if (row.node, NODE_ALIVE_ID) in state[LOST_NODES]:
        return _proxy_place(state, row, "its node is cut off or down")._replace(
            remedy=agent_removal(row.node)
        )
    reason = "it is not connected to a server"
    if silent:
        reason = "it is not connected, or its server does not answer"
    return _proxy_place(state, row, reason)._replace(remedy=_deregistration(state, row))


def agent_removal(node: str) -> str:
    return f"weft operator remove-agent {quote(node)}"


def _deregistration(state: State, row: Service) -> str:
    return f"on {row.node}, weft services deregister {quote((application_of(state, row) or row).id)}"


def _proxy_place(state: State, row: Service, reason: str) -> Place:
    return Place(PROXY, (application_of(state, row) or row).instance_key, reason, row.connects_to or row.name)


def _judge_peer(links: PeerLinks, link: PeerLink, revoked_at: int) -> Place | None:
    session = links.peer_state(link).open_session
    if session is None or session.outbox is None:
        return Place(PEER, link.name, "it is not connected")
    if TRUST in session.outbox.refused:
        return Place(
            PEER, link.name, "it refuses a part of our roots and revocations; see: weft peering status"
        )
    if not session.outbox.has_trust_as_of(revoked_at):
        return Place(PEER, link.name, "it has not taken the revocations", may_answer=True)
    return None


def _judge_sharing_peer(links: PeerLinks, link: PeerLink, shared_at: int) -> Place | None:
    session = links.peer_state(link).open_session
    advice = "to revoke that access now, run there: weft acl token block"
    if session is None or session.outbox is None:
        return Place(
            PEER, link.name, f"it is not connected, and keeps its copy until its --max-stale; {advice}"
        )
    if session.outbox.roles and session.outbox.roles.confirmed_index < shared_at:
        return Place(
            PEER, link.name, f"it has not taken the change of shared roles; {advice}", may_answer=True
        )
    return None


async def may_be_running(state: State, row: Service, proxies: Proxies) -> bool:
    """Whether a process may use a certificate of the instance. One that has stopped does not."""
    if row.connects_to and not row.kind:
        return state[LEAVES].has_prefix((service_leaf_key(row.name),))
    own = [row] if row.kind else sidecars_of(state, row)
    needed = {proxy.instance_key: state.index + 1 for proxy in own if _may_run(state, proxy)}
    statuses, silent = await proxies.find_confirmations(needed, LOOKUP_S)
    is_unknown = needed and (silent or (row.node, NODE_ALIVE_ID) in state[LOST_NODES])
    return bool(is_unknown) or any(not status.has_left or status.is_too_old for status in statuses.values())


class CrossingCaller(NamedTuple):
    """A proxy whose calls are restricted. The intentions of its service last changed at `since_index`."""

    row: Service
    since_index: int


def crossing_callers(state: State, service: str, default_allow: bool) -> Iterator[CrossingCaller | None]:
    """Finds the callers' proxies that enforce the intentions of `service` themselves, on its ways into peers.

    It yields None for the other rows, so that its reader can pause.
    """
    routing = services_routing_to({service}, routing_entries(state))
    names = {name for name in routing if any(service in way.names for way in ways_of(state, name))}
    if not names:
        return
    for row in state[SERVICES].values():
        caller = row.connects_to or row.name
        if _may_call(state, row, names) and action_for(state, caller, service, default_allow)[0] != "allow":
            yield CrossingCaller(row, max(map(state.index_of, source_watch_keys(state, caller))))
        else:
            yield None


def _may_call(state: State, row: Service, names: set[str]) -> bool:
    proxy = as_proxy(state, row).proxy if row.is_gateway else row.proxy
    if proxy is None:
        return False
    authorizers = all_authorizers(defaults_of(state, proxy.destination_service))
    called = {upstream.destination for upstream in proxy.upstreams} | {own.service for own in authorizers}
    return row.is_transparent or not called.isdisjoint(names)
