"""One run: takes steps while the clients call, and collects what the judges find."""

import time
from collections.abc import Callable
from random import Random

from tests.proving.client import TIMEOUT_S
from tests.proving.judges import HEALS_WITHIN_S
from tests.proving.sites import judges
from tests.proving.sites.ground import CALLERS, ClusterBehindNat, Ground
from tests.proving.sites.judges import Allowance, Call


class Run:
    def __init__(self, ground: Ground, seed: int) -> None:
        self.ground = ground
        self.calls: dict[str, list[Call]] = {it: [] for it in CALLERS}  # in the order in which they ended
        self.findings: list[str] = []
        self.taken: list[str] = []
        self._seed = seed
        self._judged = dict.fromkeys(CALLERS, 0)

    def take(self, name: str, step: Callable[["Run"], None]) -> None:
        """Judges the step and the calm after it. Raises what keeps the next step from starting."""
        self.taken.append(name)
        self.chance = Random(f"{self._seed} {name}")
        self._allowance: Allowance | None = None
        began = time.monotonic()
        try:
            step(self)
            self.spread_over(self.ground.west)
            self._heals(self.ground.ailments)
        finally:
            self._judge(began)

    def allow(self, since: float | None = None) -> None:
        """Calls may fail for 10 s from now. With `since`, they also might during a fault that ends now."""
        now = time.monotonic()
        self._allowance = Allowance(since or now, now)

    def outlast_allowance(self, by_s: float = 0.0) -> None:
        """Waits until a call that began too late has had the time to fail."""
        assert self._allowance
        end = self._allowance.counted_from + judges.SERVED_WITHIN_S + TIMEOUT_S + 1 + by_s
        time.sleep(max(0.0, end - time.monotonic()))

    def spread_over(self, site: ClusterBehindNat) -> None:
        """Waits until the calls from now on spread over the site's instances."""
        instances = [f"{site.name}/{it}" for it in site.instances]
        first = {caller: len(calls) for caller, calls in self.calls.items()}
        self._heals(
            lambda: [
                f"{caller}: {text}"
                for caller, calls in self.calls.items()
                if (text := judges.uneven(calls[first[caller] :], instances))
            ]
        )

    def find(self, text: str) -> None:
        self.findings.append(f"{self.taken[-1]}: {text}")
        print(f"  FINDING {self.findings[-1]}")

    def _heals(self, ailments: Callable[[], list[str]]) -> None:
        deadline = time.monotonic() + HEALS_WITHIN_S
        while (found := ailments()) and time.monotonic() < deadline:
            time.sleep(0.25)
        for text in found:
            self.find(f"after {HEALS_WITHIN_S:g} s, {text}")

    def _judge(self, began: float) -> None:
        """Each call counts for the step in which it ended."""
        since = self._allowance.counted_from if self._allowance else began
        for caller, log in self.calls.items():
            calls = log[self._judged[caller] :]
            self._judged[caller] += len(calls)
            again_s = judges.served_again_s(calls, since)
            again = "never" if again_s is None else f"{again_s:.1f} s"
            failed = sum(bool(it.error) for it in calls)
            print(row(self.taken[-1], f"{began:.1f}", caller, len(calls), failed, again))
            for text in judges.lost_calls(calls, self._allowance, since):
                self.find(f"{caller}: {text}")


def row(*cells: object) -> str:
    return "{:22} {:>9}  {:8} {:>6} {:>7} {:>13}".format(*cells)
