"""Revokes the instance credentials that a peer cluster's ACL tokens have obtained here.

This runs when a peering is deleted, or the peer's shared roles are no longer accepted. It works like the
deletion of a local token.
"""

from functools import partial

from weft.pb.catalog.v1.loss_pb2 import Receipt

from ...acl.access import Access
from ...catalog.command import Builder
from ...catalog.tables.holders import obtained_by_peer, revoke_by_token
from ...catalog.upgrade_gate import is_upgraded
from .. import impact, review
from ..http.handling import Call
from .common_parameters import CREDENTIALS
from .context import latest_state

PARAMETERS = (CREDENTIALS, review.ACCEPT)
_OTHER_WAY = "After a leak, add --revoke-credentials. To let them run, add --keep-credentials"


async def end_sharing(call: Call, peer: str, build: Builder, receipt: Receipt) -> list[str]:
    """Proposes the command that ends the peer's tokens here, and then revokes what they have obtained.

    Returns a warning of what stays. Raises NotAccepted.
    """
    ending = CREDENTIALS.of(call.query)
    if review.review_of(call).is_asked and ending == "held":
        review.require_accepted(call, *_ends(call, peer), _OTHER_WAY)
        ending = "revoke"
    await review.propose(call, build, receipt)
    state = latest_state(call)  # with what they have obtained meanwhile
    if ending != "keep":
        only_holders = ending == "held" and is_upgraded(state)  # 0.6.0 lacks the field
        for accessor in obtained_by_peer(state, peer):
            revoke = partial(revoke_by_token, accessor_id=accessor, only_holders=only_holders)
            await review.propose(call, revoke, receipt)
    return list(impact.surviving_credentials(call, peer))


def describe_deletion(call: Call, peer: str) -> list[str]:
    return [*impact.of_peering_deletion(call, peer), *_ends(call, peer)[0]]


def _ends(call: Call, peer: str) -> tuple[list[str], list[str]]:
    """Returns the findings, and the facts of their id."""
    names = sorted({name for names in obtained_by_peer(latest_state(call), peer).values() for name in names})
    findings = [f"this revokes {name}" for name in names]
    if names and not call.caller.may.allows("acl", "", Access.WRITE):
        findings = [f"this revokes instances or certificates that the tokens of {peer} have obtained"]
    return findings, [peer, *names]
