"""Checks which connections must end, once a second and whenever trust changes."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache
from typing import cast

from weft.host.own_address import has_address_changed, is_local_address
from weft.identity.svid import UntrustedPeer
from weft.kernel.addresses import bracket_host

from ..config.snapshot import Snapshot
from ..control_plane.identity import TlsContexts
from ..h2 import control, frames, probes
from . import renewal
from .downstream import DRAIN_ANNOUNCED, Downstream
from .peer import Peer, cluster_of
from .upstream import Upstream

FINAL_GOAWAY_S = 2  # a drain sends its second GOAWAY after this long, even if its PING gets no ack
PREFACE_TIMEOUT_S = 10  # time limit for a caller's first SETTINGS frame; pools limit their own dials
CLOSING_S = 5  # a closing connection is aborted after this much silence
PROBE_SHARE = 2 / 3  # a peer is probed after this share of its allowed silence

VerifiedConnection = tuple[Downstream | Upstream, Peer]


def tick(conn: Downstream | Upstream, wall: float, tls: TlsContexts, silence_max_s: float) -> None:
    """Applies the time limits to one connection. `wall` is Unix seconds."""
    conn.age_s += 1
    if isinstance(conn, Downstream):
        conn.manager.check_timeouts(conn)
    if conn.closing:
        _check_close_timeout(conn)
    elif not (conn.settings_received or conn.is_client) and conn.age_s > PREFACE_TIMEOUT_S:
        conn.abort_with("no_greeting", seconds=PREFACE_TIMEOUT_S)
    else:
        control.tick(conn)
        if conn.tls_peer is not None:
            _check_certificates(conn, conn.tls_peer, wall, tls)
            if conn.silent_s and _has_lost_local_ip(conn, int(wall)):
                _abort(conn, "peer_silent", problem="this machine's address has changed")
            else:
                _check_silence(conn, silence_max_s)
        if isinstance(conn, Downstream):
            _advance_drain(conn)
        if not conn.closing:
            conn.on_tick()


def _check_close_timeout(conn: Downstream | Upstream) -> None:
    """Aborts a closing connection after CLOSING_S. A non-mesh peer gets longer while data is in transit."""
    is_busy = conn.tls_peer is None and (conn.received_since_tick or conn.unsent_bytes())
    conn.closing_s = 0 if is_busy else conn.closing_s + 1
    conn.received_since_tick = False
    if conn.closing_s > CLOSING_S:
        conn.abort()


def _check_certificates(conn: Downstream | Upstream, known: Peer, wall: float, tls: TlsContexts) -> None:
    problem = _verify_renewal(conn, known, tls)
    peer = conn.tls_peer
    assert peer is not None
    if wall >= tls.not_after:
        _abort(conn, "certificate_expired", problem="the registry has not renewed our certificate")
    elif wall >= peer.expires_at:
        _abort(conn, "certificate_expired", problem=problem or "the peer did not renew it")
    else:
        if conn.streams and conn.peer_is_sidecar and peer.presented_svid is not tls.svid:
            payload = renewal.build_proof(tls.svid, peer.binding, client=conn.is_client)
            conn.send_frame(frames.RENEWAL, 0, 0, payload)
            conn.tls_peer = replace(peer, presented_svid=tls.svid)
        if wall >= peer.replace_at:
            close_gracefully(conn)


def _verify_renewal(conn: Downstream | Upstream, peer: Peer, tls: TlsContexts) -> str:
    """Verifies the renewed certificate in the peer's last RENEWAL frame. Returns the error, or "".

    A failed proof is checked again each second, because we may not have its root certificate yet.
    """
    if conn.renewal:
        try:
            conn.tls_peer = renewal.verify_proof(peer, conn.renewal, tls, client=not conn.is_client)
        except UntrustedPeer as error:
            return str(error)
        conn.renewal = b""
    return ""


def _has_lost_local_ip(conn: Downstream | Upstream, second: int) -> bool:
    """Whether our end has lost its IP address. Requests would otherwise hang until KeepAliveTimeout."""
    if not isinstance(conn, Upstream) or conn.transport is None:
        return False
    own, peer = map(cast("asyncio.Transport", conn.transport).get_extra_info, ("sockname", "peername"))
    if not (isinstance(own, tuple) and isinstance(peer, tuple)) or _is_local_ip(own[0], second):
        return False
    return has_address_changed(own[0], bracket_host(peer[0]))


@lru_cache(maxsize=8)
def _is_local_ip(address: str, _second: int) -> bool:
    """Whether this machine has `address`. `_second` is a cache key that allows one query per second."""
    return is_local_address(address)


def _check_silence(conn: Downstream | Upstream, silence_max_s: float) -> None:
    if conn.silent_s >= silence_max_s:
        _abort(conn, "peer_silent", seconds=conn.silent_s, setting="KeepAliveTimeout")
    elif conn.silent_s >= int(silence_max_s * PROBE_SHARE):
        probes.send(conn)


def unanswered_probe_s(conn: Upstream) -> float:
    """Returns for how many seconds the connection's liveness probe has had no reply, or 0.

    Sends a probe if the connection is silent after a new call. Each probe follows a call, so that no server
    takes the probes for a flood.
    """
    if conn.probed_at is not None:
        return min(conn.outbox.clock() - conn.probed_at, conn.silent_s)
    if conn.silent_s and conn.probed_calls != conn.streams_opened and conn.awaits_response:
        conn.probed_calls = conn.streams_opened
        probes.send(conn)
    return 0.0


def _abort(conn: Downstream | Upstream, reason: str, **fields: object) -> None:
    """Aborts the connection. Counts and logs that only if it has open streams."""
    if conn.streams and not conn.closing:
        conn.abort_with(reason, streams=len(conn.streams), **fields)
    else:
        conn.abort()


def _advance_drain(conn: Downstream) -> None:
    if conn.draining == DRAIN_ANNOUNCED:
        conn.drain_s += 1
        if conn.drain_s >= FINAL_GOAWAY_S:
            conn.send_final_goaway()


def close_gracefully(conn: Downstream | Upstream) -> None:
    if isinstance(conn, Downstream):
        conn.drain()
    else:
        conn.retire()


def drop_revoked(connections: Iterable[VerifiedConnection], snapshot: Snapshot) -> None:
    """Ends connections whose peer's leaf was revoked, or whose trust domain has no bundle any more."""
    for conn, peer in connections:
        if peer.serial_key in snapshot.revoked:
            _abort(conn, "untrusted", problem="its certificate is revoked")
        elif not snapshot.bundles.get(peer.identity.trust_domain):
            _abort(conn, "untrusted", problem="its trust domain has no bundle any more")


def drop_untrusted(connections: Iterable[VerifiedConnection], tls: TlsContexts) -> None:
    """Ends connections whose peer is no longer trusted, or whose peer's cluster was renamed."""
    for conn, known in connections:
        _verify_renewal(conn, known, tls)
        peer = conn.tls_peer
        assert peer is not None
        try:
            ends_at = tls.peer(peer.chain).not_after_unix_s
        except UntrustedPeer as error:
            _abort(conn, "untrusted", problem=str(error))
            continue
        if cluster_of(peer.identity, tls) != peer.cluster:
            _abort(conn, "untrusted", problem="its cluster was renamed")
        elif ends_at < peer.expires_at:  # the limit on a leaf's age has shrunk
            conn.tls_peer = replace(peer, replace_at=0.0, expires_at=ends_at)
