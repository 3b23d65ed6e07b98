"""What a process reports about its disk, its log and its resolver."""

import errno
from contextlib import suppress

import pytest

from weft.kernel.errors import EnvironmentProblem
from weft.kernel.troubles import HUNG_S, SLOW_KEPT_S, SLOW_S, Part, Trouble, Troubles


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def troubles(clock):
    return Troubles(clock)


def test_call_hangs_only_while_it_is_overdue(troubles, clock):
    with troubles.watch(Part.RESOLVER, "db.example"):
        clock.now += HUNG_S - 0.1
        assert troubles.current() == ()
        clock.now += 0.2
        assert troubles.current() == (("resolver", "hung", "db.example"),)
    assert troubles.current() == ()


def test_slow_call_is_reported_for_a_while(troubles, clock):
    with troubles.watch(Part.DISK, "/data"):
        clock.now += SLOW_S
    assert troubles.current() == (("disk", "slow", "/data"),)
    clock.now += SLOW_KEPT_S
    assert troubles.current() == ()


def test_disk_is_full_until_a_write_to_the_same_place_succeeds(troubles):
    with suppress(EnvironmentProblem), troubles.watch(Part.DISK, "/data"):
        try:
            raise OSError(errno.ENOSPC, "No space left on device")
        except OSError:
            raise EnvironmentProblem("cannot write") from None
    with troubles.watch(Part.DISK, "/other"):
        pass
    assert troubles.current() == (("disk", "full", "/data"),)
    with troubles.watch(Part.DISK, "/data"):
        pass
    assert troubles.current() == ()


def test_other_errors_are_no_trouble(troubles):
    with suppress(OSError), troubles.watch(Part.DISK, "/data"):
        raise OSError(errno.EACCES, "Permission denied")
    assert troubles.current() == ()


def test_worst_fault_of_the_workers_counts_until_they_recover(troubles):
    troubles.set_for(1, [Trouble("log", "hung", "stdout")])
    troubles.set_for(2, [Trouble("log", "slow", "stderr")])
    assert troubles.current() == (("log", "hung", "stdout"),)
    troubles.set_for(1, ())
    assert troubles.current() == (("log", "slow", "stderr"),)
