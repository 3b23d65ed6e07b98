"""Checks a peer's version, clock and secret. Sans-IO.

Both clusters also count how often they have connected. A clone of a cluster, such as a restored backup, is
recognised by its outdated count.
"""

import hashlib
import hmac

from weft import __version__
from weft.kernel.limits import CLOCK_SKEW_S
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.protocol.releases import is_too_old, too_old

from ..catalog.state import State
from ..catalog.tables.peer_links import DELETED_LINKS, PEER_LINKS_BY_ID, PeerLink
from ..identity.errors import Unauthenticated
from .errors import DiallerIsCopy, InviterIsCopy, PeeringDeleted, PeerTooOld

COPY_REMEDY = "if it replaces the original, run `weft peering invite` and `accept` again with the same names"


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def supported_versions() -> pb.Versions:
    return pb.Versions(oldest=1, newest=1, weft=__version__)


def check_version(peer: str, version: str) -> None:
    """Raises PeerTooOld if the peer, which has named its Weft `version` or none, is too old."""
    if is_too_old(version):
        raise PeerTooOld(too_old(f"peer {peer}", version))


def clock_problem(difference_ms: int) -> str:
    if abs(difference_ms) <= CLOCK_SKEW_S * 1000:
        return ""
    return (
        f"the clusters' clocks differ by {abs(difference_ms) / 1000:.0f} s, and certificates allow "
        f"{CLOCK_SKEW_S} s; synchronise both with NTP"
    )


def authenticate(state: State, opening: pb.Open) -> PeerLink:
    """Checks the dialler's secret, and returns its peering link. Raises Unauthenticated, PeeringRefused."""
    key = (opening.peering_id,)
    shown = digest(opening.stream_secret.encode())
    link = state[PEER_LINKS_BY_ID].get(key) or state[DELETED_LINKS].get(key)
    if link is None or not hmac.compare_digest(link.secret_digest, shown):
        raise Unauthenticated(
            "the peering is unknown or was renewed; run `weft peering invite` and `accept` again"
        )
    if link.deleted_ms or link.is_terminated:
        raise PeeringDeleted("the peering was deleted")
    return link


def check_connection_count(link: PeerLink, connections: int) -> None:
    """Compares the dialler's count of `connections` with ours, to detect an outdated clone of either cluster.
    The inviter counts a connection first, then the dialler, and then the inviter confirms it. So after a
    crash, any count from `link.confirmed` to `link.connections` is valid. Raises DiallerIsCopy below that
    range, and InviterIsCopy above it."""
    if link.is_copy or connections > link.connections:
        raise InviterIsCopy(_clone_message("inviting", link.connections, connections))
    if connections < link.confirmed:
        raise DiallerIsCopy(_clone_message("dialling", connections, link.confirmed))


def _clone_message(side: str, count: int, real: int) -> str:
    return f"the {side} cluster is refused as a copy: it knows {count} of {real} connections; {COPY_REMEDY}"
