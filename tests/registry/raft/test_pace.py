"""How a server times its disk."""

from registry.raft.pace import DiskPace


def write(pace: DiskPace, ticks: int, *, is_synced: bool = True) -> None:
    pace.check()
    pace.on_write_started()
    for _ in range(ticks):
        pace.check()
    pace.on_write_done(is_synced=is_synced)


def test_only_a_fast_synced_write_clears_a_slow_disk() -> None:
    pace = DiskPace(10)
    write(pace, 20)
    assert (pace.delay, pace.is_slow) == (20, False)
    write(pace, 20)
    write(pace, 0, is_synced=False)
    assert (pace.delay, pace.is_slow) == (20, True)
    write(pace, 0)
    assert (pace.delay, pace.is_slow) == (0, False)
