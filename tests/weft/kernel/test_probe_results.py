import pytest

from weft.kernel.probe_results import REFUSALS_MAX, BusyAllowance, ProbeResult, failure_of


@pytest.mark.parametrize("result", ProbeResult)
def test_only_timeouts_and_refusals_of_a_busy_application_are_excused(result):
    assert not BusyAllowance().excuses(result, is_busy=False)
    is_load = result in (ProbeResult.TIMED_OUT, ProbeResult.REFUSED)
    assert BusyAllowance().excuses(result, is_busy=True) is is_load


def test_long_run_of_refusals_counts_until_a_probe_passes():
    allowance = BusyAllowance()
    for _ in range(2):
        excused = [allowance.excuses(failure_of(503), is_busy=True) for _ in range(REFUSALS_MAX + 2)]
        assert excused == [True] * REFUSALS_MAX + [False] * 2
        allowance.excuses(ProbeResult.PASSED, is_busy=True)


def test_status_that_no_server_uses_for_load_is_a_failure():
    assert failure_of(500) is failure_of(200, 13) is ProbeResult.FAILED
    assert failure_of(429) is failure_of(200, 8) is ProbeResult.REFUSED
