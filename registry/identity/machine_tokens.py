"""The tokens by which a machine acts for a local program with no valid ACL token, and their rights. Sans-IO.

Such a program has a local secret (for a service on the machine's allowlist), or an expired or deleted token.
Only its own machine can check those. It then passes the request on with a *machine token*: its node and what
the program may claim, signed with the secret that the machine shares with the servers. The servers store no
such token, and judge each use by their present state.
"""

import hmac
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from weft.protocol.machines import keyed_code, split_subject

from ..acl.caller import Caller
from ..acl.runs import Runs
from ..catalog.conditions import unchanged
from ..catalog.state import State
from ..catalog.tables.machines import MACHINES, entries_of, machine_accessor
from ..catalog.tables.members import MEMBERS
from ..catalog.tables.registrants import REGISTRANTS, REGISTRANTS_BY_PROOF, Registrant
from ..catalog.tables.secret_generations import generation_of

PREFIX = "weft-machine"
ENTRY = "entry"
PROOF = "proof"
_PARTS = 5


class Claim(NamedTuple):
    """A program on `node` has the local secret of an ENTRY, or the secret behind a registrant's PROOF."""

    node: str
    kind: str
    subject: str

    def token(self, shared_secret: str) -> str:
        text = ":".join((PREFIX, *self))
        return f"{text}:{keyed_code(shared_secret, 'machine token', text)}"


def parse_claim(token: str) -> Claim | None:
    """Returns what a machine token claims, without verifying it, or None for any other text."""
    parts = token.split(":", _PARTS)
    return Claim(*parts[1:-1]) if len(parts) == _PARTS and parts[0] == PREFIX else None


def is_signed(token: str, claim: Claim, shared_secrets: Iterable[str]) -> bool:
    return any(hmac.compare_digest(claim.token(secret).encode(), token.encode()) for secret in shared_secrets)


def vouch(shared_secret: str, proof: str) -> str:
    """The code by which an agent says that a registration came through it. It is no token."""
    return keyed_code(shared_secret, "registrant", proof)


def caller_of(state: State, claim: Claim) -> Caller | None:
    """Returns the rights of a verified claim, or None if the secret that it stands for is dead.

    That is a local secret whose place another has taken, or an ended token that keeps no instance.
    """
    node = claim.node
    if claim.kind == ENTRY:
        entry, generation = split_subject(claim.subject)
        is_replaced = generation != generation_of(state, node, entry) and entry in entries_of(state, node)
        return None if is_replaced else entry_caller(state, node, entry)
    return ended_caller(state, list(state[REGISTRANTS_BY_PROOF].prefix((node, claim.subject))))


def entry_caller(state: State, node: str, entry: str) -> Caller:
    """Returns the rights of a local secret. It runs nothing while the machine's list lacks its entry."""
    entries = frozenset((entry,)).intersection(entries_of(state, node))
    runs = Runs(node, entries, reads_catalog=bool(entries), wanted=entry)
    holder = f"{entry} on {node}"
    conditions = (unchanged(state, MACHINES, node),)
    return Caller(runs.reads, machine_accessor(node, entry), holder=holder, runs=runs, conditions=conditions)


def ended_caller(state: State, rows: list[Registrant]) -> Caller | None:
    """Returns the rights of an ended token on one node, from the rows of the instances that it registered."""
    if not rows:
        return None
    instances = {row.service_id: row.entry for row in rows}
    runs = Runs(rows[0].node, instances=instances, reads_catalog=all(row.reads_catalog for row in rows))
    holder = f"an ended token on {runs.node}"
    conditions = tuple(unchanged(state, REGISTRANTS, row.node, row.service_id) for row in rows)
    return Caller(runs.reads, rows[0].accessor_id, holder=holder, runs=runs, conditions=conditions)


def with_agent_rights(state: State, caller: Caller, node: str, service_ids: Iterable[str]) -> Caller:
    """If the caller is the agent of `node`, adds its list, and the instances that own their access."""
    member = state[MEMBERS].get((node,))
    if member is None or not member.accessor_id or member.accessor_id != caller.accessor_id:
        return caller
    rows = (state[REGISTRANTS].get((node, service_id)) for service_id in service_ids)
    instances = {row.service_id: row.entry for row in rows if row and row.proof}
    return replace(caller, runs=Runs(node, frozenset(entries_of(state, node)), instances, is_agent=True))
