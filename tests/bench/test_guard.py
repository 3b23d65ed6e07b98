"""Rounds on an overloaded machine do not count."""

import os

import pytest

from bench import guard
from bench.errors import Disturbed
from bench.guard import Guard, Process


class Machine:
    """Other load takes the next of `shares` in each round. A round returns its number."""

    def __init__(self, *shares: float, round_s: float = 5.0, others_max: float | None = 0.15) -> None:
        self.shares, self.round_s = shares, round_s
        self.rounds, self.now_s, self.others_s = 0, 0.0, 0.0
        self.guard = Guard(others_max, lambda _: None, lambda: self.others_s, lambda: self.now_s, self.sleep)

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def measure(self) -> int:
        self.now_s += self.round_s
        self.others_s += self.round_s * self.shares[self.rounds]
        self.rounds += 1
        return self.rounds


def test_a_disturbed_round_is_repeated_and_leaves_no_trace() -> None:
    machine = Machine(0.5, 0.2, 0.1)
    assert machine.guard.round(machine.measure) == 3
    assert machine.guard.shares == [pytest.approx(0.1)]


def test_a_machine_that_stays_overloaded_is_refused_in_one_line() -> None:
    machine = Machine(*[0.4] * 9)
    with pytest.raises(Disturbed, match=r"\A[^\n]*took 40% of the machine[^\n]*stop other work[^\n]*\Z"):
        machine.guard.round(machine.measure)
    assert machine.rounds == guard.ATTEMPTS


def test_the_repeats_of_a_run_share_one_allowance() -> None:
    machine = Machine(0.4, 0.0, 0.4, 0.0, round_s=guard.SPARE_S * 0.6)
    assert machine.guard.round(machine.measure) == 2
    with pytest.raises(Disturbed):
        machine.guard.round(machine.measure)
    assert machine.rounds == 3


def test_a_round_with_an_objection_is_refused_on_a_quiet_machine() -> None:
    machine = Machine(*[0.0] * 9)
    with pytest.raises(Disturbed, match="too slow"):
        machine.guard.round(machine.measure, lambda _: "too slow")


def test_without_a_limit_every_round_counts() -> None:
    machine = Machine(0.9, others_max=None)
    assert machine.guard.round(machine.measure, lambda _: "too slow") == 1


def test_busy_time_includes_steal_but_not_idle_and_iowait() -> None:
    stat = "cpu  100 20 300 4000 500 6 7 8 0 0\ncpu0 1 2 3 4 5 6 7 8 0 0\n"
    assert guard.parse_busy_s(stat) == pytest.approx((100 + 20 + 300 + 6 + 7 + 8) / os.sysconf("SC_CLK_TCK"))


def test_own_time_covers_descendants_and_kernel_threads() -> None:
    others = {1: Process(0, False, 100), 9: Process(1, False, 200)}
    own = {2: Process(0, True, 1), 5: Process(1, False, 2), 6: Process(5, False, 4), 7: Process(6, False, 8)}
    assert guard.own_s(others | own, 5) == 15


def test_this_process_is_read_from_procfs() -> None:
    this = guard.processes()[os.getpid()]
    assert (this.parent, this.is_kernel, this.cpu_s > 0) == (os.getppid(), False, True)
