"""A server catches up before it refuses a token, and notices when it is cut off."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from registry.acl.caller import UNRESTRICTED, PermissionDenied
from registry.agent.sync import link
from registry.errors import NotReady
from registry.identity.admission import Admission
from registry.identity.errors import TokenUnknown
from weft.kernel.troubles import Trouble

OLD, NEW = 5, 9


class Behind:
    """A log whose state is OLD. It last heard a leader at the time 0."""

    trouble = None

    def __init__(self, has_leader=True):
        self.index, self.has_leader, self.asked, self.now, self.heard_at = OLD, has_leader, 0, 10.0, 0.0
        self.admission = Admission(self, lambda: self.now, asyncio.get_running_loop().time)

    def view(self):
        return SimpleNamespace(index=self.index)

    def status(self):
        return SimpleNamespace(last_contact_s=self.now - self.heard_at, trouble=self.trouble)

    async def read_index(self):
        self.asked += 1
        if not self.has_leader:
            await asyncio.Event().wait()
        self.index = NEW


def refused_at(index, error):
    def judge(state):
        if state.index == index:
            raise error("refused")
        return UNRESTRICTED

    return judge


@pytest.mark.parametrize("error", [TokenUnknown, PermissionDenied])
async def test_follower_catches_up_with_leader_before_rejecting_token(error):
    assert await Behind().admission.admit(refused_at(OLD, error)) is UNRESTRICTED


@pytest.mark.parametrize(("error", "told"), [(TokenUnknown, NotReady), (PermissionDenied, PermissionDenied)])
async def test_partitioned_server_never_reports_token_as_unknown(error, told):
    with pytest.raises(told):
        await Behind(has_leader=False).admission.admit(refused_at(OLD, error))


async def test_partitioned_server_retries_catch_up_only_after_leader_contact():
    log = Behind(has_leader=False)
    assert [await log.admission.catch_up() for _ in range(3)] == [False] * 3
    assert log.asked == 1
    log.has_leader, log.heard_at, log.now = True, 11.0, 500.0  # paused after the leader's word
    assert await log.admission.catch_up()


@pytest.fixture
async def watched():
    log = Behind()
    watch = asyncio.ensure_future(log.admission.watch_progress())
    yield log
    watch.cancel()


async def seconds_until_cut_off(log, within_s=60):
    now = asyncio.get_running_loop().time
    began = now()
    with suppress(TimeoutError):
        async with asyncio.timeout(within_s):
            await log.admission.wait_until_cut_off()
            return now() - began


async def test_streams_are_closed_only_when_server_loses_leader_contact(watched):
    assert await seconds_until_cut_off(watched) is None
    watched.has_leader = False
    assert 3 <= await seconds_until_cut_off(watched) <= 4.1
    assert not watched.admission.is_behind


async def test_server_that_hears_the_leader_but_applies_nothing_sends_its_clients_away(watched):
    watched.heard_at, watched.has_leader = watched.now, False
    assert 5 <= await seconds_until_cut_off(watched) <= 7.5
    admission, asked = watched.admission, watched.asked
    assert admission.is_behind and admission.lag_s() > 5 and "behind" in admission.why_cut_off
    assert not await admission.catch_up() and watched.asked == asked

    watched.has_leader = True
    await asyncio.sleep(4)
    assert not admission.is_behind and admission.lag_s() == 0 and await admission.catch_up()


async def test_agents_prefer_another_server_to_one_with_a_slow_disk_but_can_still_use_it():
    log = Behind()
    log.heard_at, log.trouble = log.now, Trouble("disk", "slow")
    assert link.CUT_OFF_S <= log.admission.lag_s() < link.LEADERLESS_S


async def test_server_that_is_busy_for_a_few_seconds_keeps_its_clients(watched):
    watched.heard_at, watched.has_leader = watched.now, False
    assert await seconds_until_cut_off(watched, within_s=3.5) is None
    watched.has_leader = True
    assert await seconds_until_cut_off(watched) is None
