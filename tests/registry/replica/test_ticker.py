"""The election clock on a loop that counts whole milliseconds, as uvloop does."""

from registry.replica import ticker
from registry.replica.limits import TICK_S


class MillisecondLoop:
    now_ms = 77_000_123

    def time(self):
        return self.now_ms / 1000

    def call_later(self, delay_s, *call):
        self.next = round(delay_s * 1000), call

    def call_at(self, when, *call):
        self.call_later(when - self.time(), *call)

    def run_next(self):
        delay_ms, (callback, *args) = self.next
        self.now_ms += delay_ms
        callback(*args)


def test_a_rounding_error_does_not_make_the_timer_spin(monkeypatch):
    loop, ticks = MillisecondLoop(), []
    monkeypatch.setattr(ticker.asyncio, "get_running_loop", lambda: loop)
    ticker.Ticker(TICK_S, ticks.append, lambda: True)
    began = loop.time()
    for _ in range(2000):
        loop.run_next()
    assert len(ticks) >= 1000
    assert abs(sum(ticks) - (loop.time() - began) / TICK_S) < 1.1
