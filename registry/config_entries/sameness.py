"""sameness-group: clusters whose services of the same name are interchangeable."""

from dataclasses import dataclass
from typing import Annotated, ClassVar

from . import checks
from .affects import CALLING, ROUTES, SERVING, Affects, Calls, Guards
from .entry import Entry
from .fields import flag, objects, text, texts
from .peer_name import check_peer_name
from .schema import refuse_unless

MEMBERS_MAX = 32  # the longest failover list that a sidecar accepts
GROUPS_MAX = 64  # limited because each exported service carries a list of its groups
# A group stands for its members in intentions, exports and fail-overs.
_MEMBERS = Affects(SERVING | CALLING, Calls.INBOUND | Calls.TO_SOME, Guards.EXPORT)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    peer: str = text("Peer", "A peer of this cluster.", check=check_peer_name)
    partition: str = text("Partition", "Stands for this cluster.", choices=("default",))

    def validate(self, path: str) -> None:
        refuse_unless(bool(self.peer) != bool(self.partition), path, "", "give either Peer or Partition")


@dataclass(frozen=True, slots=True, kw_only=True)
class SamenessGroup(Entry):
    """Names clusters whose services are interchangeable. Calls go to a member only if that member has a
    group of the same name that lists this cluster and the service."""

    KIND: ClassVar[str] = "sameness-group"

    members: Annotated[tuple[Member, ...], _MEMBERS] = objects(
        "Members", Member, "The clusters.", maximum=MEMBERS_MAX
    )
    services: Annotated[tuple[str, ...], _MEMBERS] = texts(
        "Services",
        "The services that are the same in all members; all by default.",
        check=checks.service_or_wildcard,
        maximum=1024,
    )
    default_for_failover: Annotated[bool, ROUTES] = flag(
        "DefaultForFailover", "Services with no Failover of their own fail over to this group."
    )
    include_local: Annotated[bool, _MEMBERS] = flag(
        "IncludeLocal", "This cluster is a member: a Redirect tries it first, and intentions cover it."
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        checks.group_name(self.name, "Name")
        refuse_unless(self.members, path, "Members", "is missing")
        for at, member in enumerate(self.members):
            refuse_unless(member not in self.members[:at], path, f"Members[{at}]", "is listed twice")

    @property
    def peers(self) -> tuple[str, ...]:
        return tuple(member.peer for member in self.members if member.peer)

    @property
    def has_local(self) -> bool:
        return self.include_local or any(member.partition for member in self.members)

    @property
    def clusters(self) -> tuple[str, ...]:
        """The members' peer names. The empty string stands for this cluster, if it is a member."""
        return ("", *self.peers) if self.has_local else self.peers

    def covers(self, service: str) -> bool:
        return not self.services or "*" in self.services or service in self.services
