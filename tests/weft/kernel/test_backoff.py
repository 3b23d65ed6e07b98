from weft.kernel.backoff import exponential_delay, opening_timeout_s, with_jitter


def test_backoff_doubles_up_to_maximum() -> None:
    assert [exponential_delay(0.5, 3, times) for times in (0, 1, 2, 3, 10**6)] == [0.5, 1, 2, 3, 3]
    assert exponential_delay(0.5, 3) == 1


def test_jitter_gives_between_half_and_full_delay() -> None:
    assert [with_jitter(8, draw) for draw in (0, 0.5, 1)] == [4, 6, 8]


def test_opening_timeout_doubles_only_after_all_servers_have_failed() -> None:
    assert [opening_timeout_s(1, 4, failures, 3) for failures in range(10)] == [1, 1, 1, 2, 2, 2, 4, 4, 4, 4]
