"""The voters and learners of a cluster. The membership changes one server at a time (thesis 4.1).

Adjacent configurations differ by at most one voter, so any two of their majorities share a server. A new
server starts as a learner (thesis 4.2.1), and becomes a voter once it has caught up.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum

from .errors import ChangeRefused

MEMBERS_MAX = 16
"""The most servers in a cluster. This is ample: each gets every log entry, so even seven voters are a lot."""

DROPPED_MAX = 32
"""How many dropped servers a configuration remembers. The oldest is forgotten first, and cannot return."""

ID_BYTES_MAX = 128
"""Limits a server's id, because every message carries ids."""

ADDRESS_BYTES_MAX = 512
"""Limits a server's `host:port`. A DNS name has at most 253 octets."""


class ChangeKind(IntEnum):
    ADD = 0  # adds a learner; an existing member keeps its role and gets the new address
    PROMOTE = 1  # a learner becomes a voter
    DEMOTE = 2  # a voter becomes a learner
    REMOVE = 3  # for good; it also takes a server off the list of dropped ones
    DROP = 4  # removes a server, and notes that it may return


@dataclass(frozen=True, slots=True)
class Change:
    """One membership change. Only ADD uses `address`."""

    kind: ChangeKind
    id: str
    address: str = ""


@dataclass(frozen=True, slots=True)
class Member:
    """A server of the cluster. `address` is for the transport; the core never reads it."""

    id: str
    address: str = ""
    voter: bool = True


@dataclass(frozen=True, slots=True)
class Config:
    """The members, ordered by id. The list is empty on a server that belongs to no cluster yet.

    `dropped` lists former members that may return, oldest first. They play no part in consensus.
    """

    members: tuple[Member, ...] = ()
    dropped: tuple[Member, ...] = ()

    @classmethod
    def from_ids(cls, voters: Iterable[str], learners: Iterable[str] = ()) -> Config:
        members = [*map(Member, voters), *(Member(learner, voter=False) for learner in learners)]
        return cls(tuple(sorted(members, key=lambda member: member.id)))

    @property
    def voters(self) -> frozenset[str]:
        return frozenset(member.id for member in self.members if member.voter)

    @property
    def learners(self) -> frozenset[str]:
        return frozenset(member.id for member in self.members if not member.voter)

    def get(self, member_id: str) -> Member | None:
        for member in self.members:
            if member.id == member_id:
                return member
        return None

    def apply_change(self, change: Change) -> Config:
        """The next configuration. Raises ChangeRefused when the change makes no sense here."""
        existing = self.get(change.id)
        others = [member for member in self.members if member.id != change.id]
        dropped = [member for member in self.dropped if member.id != change.id]
        if change.kind is ChangeKind.ADD:
            others.append(_new_member(existing, change, len(others)))
        elif existing is None:
            if change.kind is ChangeKind.REMOVE and len(dropped) < len(self.dropped):
                return Config(self.members, tuple(dropped))
            raise ChangeRefused(f"{change.id} is not a cluster member; see `weft operator raft list-peers`")
        elif change.kind is ChangeKind.PROMOTE:
            others.append(replace(existing, voter=True))
        elif change.kind is ChangeKind.DEMOTE:
            others.append(replace(existing, voter=False))
        elif change.kind is ChangeKind.DROP:
            dropped.append(replace(existing, voter=False))
        if not any(member.voter for member in others):
            raise ChangeRefused(f"{change.id} is the last voter; add another and promote it first")
        return Config(tuple(sorted(others, key=lambda member: member.id)), tuple(dropped[-DROPPED_MAX:]))

    def encode(self) -> bytes:
        """Returns the data of a CONFIG entry. The encoding is deterministic.

        Without dropped servers it is a plain list of the members, which every release can read.
        """
        members = _to_rows(self.members)
        document = {"members": members, "dropped": _to_rows(self.dropped)} if self.dropped else members
        return json.dumps(document, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, data: bytes) -> Config:
        """Raises ValueError for anything that `encode` does not write."""
        document = json.loads(data)
        if isinstance(document, dict):
            return cls(_from_rows(document.get("members")), _from_rows(document.get("dropped")))
        return cls(_from_rows(document))


EMPTY_CONFIG = Config()


def _new_member(existing: Member | None, change: Change, others: int) -> Member:
    if not change.id or len(change.id.encode()) > ID_BYTES_MAX:
        raise ChangeRefused(f"a server's id must have 1 to {ID_BYTES_MAX} bytes")
    if len(change.address.encode()) > ADDRESS_BYTES_MAX:
        raise ChangeRefused(f"a server's address must have at most {ADDRESS_BYTES_MAX} bytes")
    if others >= MEMBERS_MAX:
        raise ChangeRefused(f"a cluster can have at most {MEMBERS_MAX} servers; remove one first")
    return Member(change.id, change.address, existing is not None and existing.voter)


def _to_rows(members: Iterable[Member]) -> list[tuple[str, str, bool]]:
    return [(member.id, member.address, member.voter) for member in members]


def _from_rows(rows: object) -> tuple[Member, ...]:
    if not isinstance(rows, list) or not all(map(_is_member_row, rows)):
        raise ValueError("a Raft configuration must be a list of [id, address, voter]")
    return tuple(Member(*row) for row in rows)


def _is_member_row(row: object) -> bool:
    return (
        isinstance(row, list)
        and len(row) == 3
        and isinstance(row[0], str)
        and isinstance(row[1], str)
        and isinstance(row[2], bool)
    )
