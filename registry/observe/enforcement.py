"""Waits briefly for the places that must enforce a loss of access, and names those that do not confirm it."""

import asyncio
import time
from collections.abc import Collection, Iterator
from shlex import quote
from typing import NamedTuple

from weft.kernel.pacing import collect_in_slices
from weft.protocol.access_kinds import guarded_service

from ..catalog.state import State
from ..catalog.tables.checks import LOST_NODES, NODE_ALIVE_ID
from ..catalog.tables.config_entries import watch_config_entry
from ..catalog.tables.credentials import CREDENTIALS
from ..catalog.tables.intentions import WILDCARD
from ..catalog.tables.last_restore import LAST_RESTORE
from ..catalog.tables.leaves import LEAVES, service_leaf_key
from ..catalog.tables.members import MEMBERS
from ..catalog.tables.nodes import NODES
from ..catalog.tables.peer_links import PEER_LINKS, PeerLink
from ..catalog.tables.revocations import REVOCATIONS, WATCH_REVOCATIONS
from ..catalog.tables.services import MESH_GATEWAY, SERVICES, SERVICES_BY_CONNECT, Service, sidecars_of
from ..discovery_chain.chain import EntryKey
from ..liveness.leases import LeaseTable
from ..mesh.endpoints import application_of
from ..mesh.gateways.egress_links import find_egress_link, replicas_of
from ..mesh.narrowing import rules_index
from ..peering.links import PeerLinks
from ..peering.outbox import TRUST
from ..replica.port import Log
from .agent_contact import find_unheard_agents
from .proxies import Proxies, ProxyStatus

WAIT_S = 2.0
PAUSE_MIN_S = 0.01
PAUSE_MAX_S = 0.25
ASK_S = 4.0  # for each question to the other servers, so that a busy one is not taken for silent
LOOKUP_S = 1.0  # the same before a deregistration, which it must not hold up

PROXY = "proxy"
AGENT = "agent"
PEER = "peer"


class Scope(NamedTuple):
    """What has changed: the access to `services` (`*` is all), or the revoked certificates.
    `entries` are config entries whose last write has taken access away."""

    services: Collection[str] = ()
    revocations: bool = False
    entries: Collection[EntryKey] = ()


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


async def await_enforcement(state: State, scope: Scope, proxies: Proxies, links: PeerLinks) -> Report:
    """Returns as soon as no unconfirmed place may still answer, or after WAIT_S and a last question."""
    ends = time.monotonic() + WAIT_S
    revoked_at = state.index_of(WATCH_REVOCATIONS) if scope.revocations and len(state[REVOCATIONS]) else 0
    enforcers: dict[str, _Enforcer] = {}
    for enforcer in filter(None, await collect_in_slices(_enforcers(state, scope, revoked_at))):
        key = enforcer.row.instance_key
        enforcers[key] = max(enforcer, enforcers.get(key, enforcer), key=lambda rival: rival.needed_index)
    peers = [link for link in state[PEER_LINKS].values() if revoked_at and link.may_connect]
    settled = list[Place]()
    pause_s = PAUSE_MIN_S
    while True:
        needed = {key: enforcer.needed_index for key, enforcer in enforcers.items()}
        statuses, silent = await proxies.find_confirmations(needed, ASK_S)
        waiting = [place for link in peers if (place := _judge_peer(links, link, revoked_at))]
        for key, enforcer in list(enforcers.items()):
            if (status := statuses.get(key)) and status.confirmed_index >= enforcer.needed_index:
                del enforcers[key]
                if revoked_at and status.data_plane and status.data_plane.name.startswith("grpc"):
                    why = "proxyless gRPC accepts a revoked certificate; deny its service by an intention"
                    settled.append(_proxy_place(state, enforcer.row, why))
            else:
                waiting.append(_judge_proxy(state, enforcer.row, status, silent))
        if not any(place.may_answer for place in waiting) or time.monotonic() + pause_s >= ends:
            told = {link.name for link in peers} - {place.name for place in waiting if place.kind == PEER}
            return Report(sorted((*settled, *waiting)), sorted(told))
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_MAX_S)


def _enforcers(state: State, scope: Scope, revoked_at: int) -> Iterator[_Enforcer | None]:
    """Yields None for each other row that it looks at, so that the caller can pause."""
    services = {*scope.services, *(guarded_service(*key) for key in scope.entries)}
    changed_at = [
        state.index_of(watch_config_entry(*key)) for key in scope.entries if guarded_service(*key) == WILDCARD
    ]
    if everywhere_at := state.index if WILDCARD in scope.services else max((revoked_at, *changed_at)):
        for row in state[SERVICES].values():
            must_know = row.kind != MESH_GATEWAY or WILDCARD in services  # a mesh gateway sees no certificate
            yield _Enforcer(row, everywhere_at) if must_know and _may_run(state, row) else None
    for service in sorted(services - {WILDCARD}):
        rows = list(state[SERVICES_BY_CONNECT].prefix((service,)))
        if link := find_egress_link(state, service):
            rows += (entry.service for entry in replicas_of(state, link))
        index = rules_index(state, service)
        yield from (_Enforcer(row, index) if _may_run(state, row) else None for row in rows)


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
        if status.has_unsaved_rules:
            reason = "it cannot save its rules, so a restart would undo the change; repair its disk"
        return _proxy_place(state, row, reason)._replace(may_answer=True)
    if status and not status.has_left:
        reason = "it refuses its configuration" if status.reason else "it or its server has stopped answering"
        place = _proxy_place(state, row, reason)._replace(may_answer=status.waiting and not status.is_stale)
        return place if status.reason else place._replace(remedy=_deregistration(state, row))
    if (row.node, NODE_ALIVE_ID) in state[LOST_NODES]:
        return _proxy_place(state, row, "its node is cut off or down")._replace(remedy=_removal(row.node))
    reason = "it is not connected to a server"
    if silent:
        reason = "it is not connected, or its server does not answer"
    return _proxy_place(state, row, reason)._replace(remedy=_deregistration(state, row))


def _removal(node: str) -> str:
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


async def await_agents(replica: Log, leases: LeaseTable, proxies: Proxies) -> list[Place]:
    """Returns the agents that may not know that a token has lost rights. It waits for their heartbeats."""
    live = [member.node for member in replica.view()[MEMBERS].values() if not member.silent_ms]
    unheard = await find_unheard_agents(live, leases, proxies)
    state = replica.view()
    reason = "it is cut off or down, and may go by the rights that it has cached"
    return [
        Place(AGENT, member.node, reason, remedy=_removal(member.node))
        for member in state[MEMBERS].values()
        if (member.silent_ms or member.node in unheard)
        and not member.is_dead
        and (member.node,) in state[NODES]
    ]


async def may_be_running(state: State, row: Service, proxies: Proxies) -> bool:
    """Whether a process may use a certificate of the instance. One that has stopped does not."""
    if row.connects_to and not row.kind:
        return state[LEAVES].has_prefix((service_leaf_key(row.name),))
    own = [row] if row.kind else sidecars_of(state, row)
    needed = {proxy.instance_key: state.index + 1 for proxy in own if _may_run(state, proxy)}
    statuses, silent = await proxies.find_confirmations(needed, LOOKUP_S)
    is_unknown = needed and (silent or (row.node, NODE_ALIVE_ID) in state[LOST_NODES])
    return bool(is_unknown) or any(not status.has_left or status.is_too_old for status in statuses.values())
