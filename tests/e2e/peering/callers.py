"""Callers on a host that record every answer. They repeat no request."""

import contextlib
import http.client
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.e2e.peering.clusters_on_hosts import UPSTREAMS, ClusterOnHosts, wait

CALL_TIMEOUT_S = 40.0


@dataclass(frozen=True)
class Call:
    began: float
    took_s: float
    status: int  # 0: no answer
    said: str  # the cluster that answered, or the reason of the failure


@dataclass
class Load:
    name: str
    calls: list[Call] = field(default_factory=list)

    @property
    def failed(self) -> list[Call]:
        return [call for call in self.calls if call.status != 200]

    def next(self, count: int) -> list[Call]:
        """Waits for so many more calls."""
        first = len(self.calls)
        wait(lambda: len(self.calls) >= first + count, f"{count} more calls of {self.name}")
        return self.calls[first : first + count]

    def served_by(self, site: ClusterOnHosts, in_a_row: int = 6) -> None:
        wait(
            lambda: all(call.said == site.name for call in self.next(in_a_row)),
            f"{site.name} answers {self.name}",
        )

    def summary(self) -> str:
        counts = Counter(f"{call.status} {call.said}" for call in self.calls)
        slowest_s = max((call.took_s for call in self.calls), default=0)
        return f"{self.name}: {dict(counts)}, slowest {slowest_s:.2f} s"


@contextlib.contextmanager
def calling(
    site: ClusterOnHosts,
    upstream: str,
    first: ClusterOnHosts,
    path: str = "/",
    callers: int = 1,
    pause_s: float = 0.05,
) -> Iterator[Load]:
    """The site's `web` calls an upstream. The record begins once `first` answers."""
    load, over = Load(f"{site.name} {upstream} {path}"), threading.Event()

    def call_on() -> None:
        with contextlib.closing(http.client.HTTPConnection("orders")) as connection:
            while not over.wait(pause_s):
                began = time.monotonic()
                try:
                    if connection.sock is None:
                        connection.sock = site.vms[0].connect(UPSTREAMS[upstream], CALL_TIMEOUT_S)
                    connection.request("GET", path)
                    answer = connection.getresponse()
                    status, body = answer.status, answer.read().decode()
                    said = body if status == 200 else answer.getheader("x-weft-reason", "")
                except (OSError, http.client.HTTPException) as error:
                    connection.close()
                    status, said = 0, repr(error)
                load.calls.append(Call(began, time.monotonic() - began, status, said))

    threads = [threading.Thread(target=call_on) for _ in range(callers)]
    for thread in threads:
        thread.start()
    try:
        load.served_by(first, 10 * callers)
        load.calls.clear()
        yield load
    finally:
        over.set()
        for thread in threads:
            thread.join()
        print(load.summary())
