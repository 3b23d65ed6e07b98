"""Faults that Weft once had. `--plant NAME` puts one back, to show that the simulator finds it unaided."""

from collections.abc import Callable

PLANTED: dict[str, Callable[[], None]] = {}


def planted(revert: Callable[[], None]) -> None:
    PLANTED[revert.__name__.replace("_", "-")] = revert


def plant(name: str) -> None:
    PLANTED[name]()


@planted
def blind_step_back() -> None:
    """A rollback or an undo sent all calls to an old version that had stopped, and left them there."""
    from registry.changes.destinations import Destination
    from registry.observe.step_check import StepCheck

    Destination.can_serve = lambda *_: True
    StepCheck.find_harm = lambda *_: None


@planted
def stop_condition_misses_timeouts() -> None:
    """An injected delay made half of the calls time out, and the experiment saw no error and ran on."""
    from registry.measurements.tally import Tally
    from registry.observe import experiments

    experiments.callers_view = lambda *_, **__: Tally()
