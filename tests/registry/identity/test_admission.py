"""A server catches up before it refuses a token, and after a restart also before it takes a write."""

from types import SimpleNamespace

import pytest

from registry.acl.caller import EVERYBODY, PermissionDenied
from registry.errors import NotReady
from registry.identity.admission import Admission
from registry.identity.errors import TokenUnknown

SNAPSHOT, COMMITTED = 5, 9


class Behind:
    """A log whose state is that of SNAPSHOT."""

    def __init__(self, stored, leader="s1"):
        self.index, self.stored, self.leader, self.asked = SNAPSHOT, stored, leader, 0

    def view(self):
        return SimpleNamespace(index=self.index)

    def status(self):
        return SimpleNamespace(last_index=self.stored, leader=self.leader)

    async def read_index(self):
        self.asked += 1
        if not self.leader:
            raise NotReady("there is no leader")
        self.index = COMMITTED


def refused_at(index, error=TokenUnknown):
    def judge(state):
        if state.index == index:
            raise error("refused")
        return EVERYBODY

    return judge


@pytest.mark.parametrize("error", [TokenUnknown, PermissionDenied])
async def test_a_restarted_server_finds_a_token_that_is_newer_than_its_snapshot(error):
    assert await Admission(Behind(COMMITTED)).admit(refused_at(SNAPSHOT, error)) is EVERYBODY


async def test_a_token_deleted_since_the_snapshot_writes_nothing():
    with pytest.raises(TokenUnknown):
        await Admission(Behind(COMMITTED)).admit(refused_at(COMMITTED), writes=True)


async def test_without_a_leader_a_restarted_server_serves_reads_and_refuses_no_token():
    admission = Admission(Behind(COMMITTED, leader=""))
    assert await admission.admit(refused_at(COMMITTED)) is EVERYBODY
    with pytest.raises(NotReady):
        await admission.admit(refused_at(SNAPSHOT))


async def test_a_follower_finds_a_token_that_the_leader_has_just_created():
    assert await Admission(Behind(SNAPSHOT)).admit(refused_at(SNAPSHOT)) is EVERYBODY


@pytest.mark.parametrize(("error", "leader"), [(PermissionDenied, "s1"), (TokenUnknown, "")])
async def test_other_refusals_do_not_wait(error, leader):
    log = Behind(SNAPSHOT, leader)
    with pytest.raises(error):
        await Admission(log).admit(refused_at(SNAPSHOT, error))
    assert log.asked == 0


async def test_a_server_catches_up_once_even_if_its_log_was_longer_than_the_leaders():
    log = Behind(COMMITTED + 10)
    admission = Admission(log)
    for _ in range(3):
        await admission.admit(refused_at(SNAPSHOT), writes=True)
    assert log.asked == 1
