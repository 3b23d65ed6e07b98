"""Errors of peering. All are expected. Sans-IO."""

from weft.kernel.errors import Unavailable, UsageError
from weft.kernel.escape import printable

from .limits import REASON_CHARS_MAX


class PeeringRefused(UsageError):
    """Expected. A token, a peer or a frame is not acceptable. Trying again does not help."""


class UnknownToPeer(PeeringRefused):
    """Expected. The peer does not accept our secret."""


class PeerTooOld(PeeringRefused):
    """Expected. The peer is older than the previous release."""


class PeeringDeleted(PeeringRefused):
    """Expected. One side has deleted the peering."""


class DiallerIsCopy(PeeringRefused):
    """Expected. The dialling cluster is a copy of the one that was peered."""


class InviterIsCopy(PeeringRefused):
    """Expected. The inviting cluster is a copy of the one that was peered."""


class LinkBroken(Unavailable):
    """Expected. The peer does not answer, or the stream has ended."""


class StreamRestart(LinkBroken):
    """Expected. A working stream ends, to begin again over another path or with another inventory."""


def sanitise_text(text: object) -> str:
    line = printable(" ".join(str(text)[: 2 * REASON_CHARS_MAX].split()))
    return line if len(line) <= REASON_CHARS_MAX else f"{line[: REASON_CHARS_MAX - 3]}..."
