"""Sessions that nobody renews end; those that somebody does, never do."""

from dataclasses import dataclass, field

import pytest

from registry.catalog.state import State
from registry.catalog.tables.sessions import Session, create_session, end_session
from registry.cluster.session_timers import SessionTimers
from registry.errors import NotReady
from registry.replica.port import Status
from tests.support.control_plane.acl import acl_id
from tests.support.control_plane.catalog import MemoryCatalog, stamp


@dataclass
class Lead:
    """A log whose leader and clock the test sets."""

    world: MemoryCatalog = field(default_factory=MemoryCatalog.set_up)
    now: float = 100.0
    found: Status = field(default_factory=lambda: Status("me", (), True, 1, 1, True, term=1))

    async def read_index(self, *, consistent: bool = False) -> int:
        return self.world.state.index

    def view(self) -> State:
        return self.world.state

    def status(self) -> Status:
        return self.found

    def create(self, n: int = 1, ttl: str = "10s") -> str:
        row = Session(acl_id(n), "n1", ttl=ttl)
        self.world.do(create_session(stamp(), row))
        return row.id


def session_timers(lead: Lead) -> SessionTimers:
    return SessionTimers(lead, lambda: lead.now)  # type: ignore[arg-type]


def over(lead: Lead, found: SessionTimers) -> list[str]:
    return [row.id for row in found.collect_expired(lead.view())]


async def test_a_session_ends_after_twice_its_ttl_unless_renewed() -> None:
    lead = Lead()
    found = session_timers(lead)
    timed, other = lead.create(1), lead.create(2)
    lead.create(3, ttl="")
    assert over(lead, found) == []
    lead.now += 19
    assert over(lead, found) == []
    assert await found.renew(other)
    lead.now += 1
    assert over(lead, found) == [timed]
    assert await found.renew(timed) is None, "its end is on the way"
    assert over(lead, found) == [timed], "until it is gone"
    lead.world.do(end_session(stamp(), timed))
    lead.now += 18
    assert over(lead, found) == []
    lead.now += 1
    assert over(lead, found) == [other]


@pytest.mark.invariant("liveness")
async def test_leader_election_resets_all_session_ttls() -> None:
    lead = Lead()
    found = session_timers(lead)
    timed = lead.create()
    over(lead, found)
    lead.now += 19.5
    lead.found = lead.found._replace(term=2)
    assert over(lead, found) == []
    lead.now += 19.5
    assert over(lead, found) == []
    lead.now += 0.5
    assert over(lead, found) == [timed]


async def test_follower_cannot_renew_session() -> None:
    lead = Lead()
    lead.found = lead.found._replace(is_leader=False)
    with pytest.raises(NotReady):
        await session_timers(lead).renew(lead.create())


async def test_unknown_session_is_not_renewed() -> None:
    assert await session_timers(Lead()).renew("gone") is None
