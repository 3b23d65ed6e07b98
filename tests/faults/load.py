"""Clients that send at a steady rate, whether or not their earlier requests have been answered."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

PERIOD_S = 0.4
Send = Callable[[], tuple[int, bytes]]


class Answer(NamedTuple):
    """Times are seconds since the load began."""

    sent_s: float
    ended_s: float
    status: int
    body: bytes = b""


@contextlib.contextmanager
def running(clients: Mapping[str, Send]) -> Iterator[dict[str, list[Answer]]]:
    """Yields each client's answers so far. The exit waits for the requests under way."""
    answers: dict[str, list[Answer]] = {name: [] for name in clients}
    began, stop = time.monotonic(), threading.Event()

    def send(name: str) -> None:
        sent_s = time.monotonic() - began
        try:
            status, body = clients[name]()
        except Exception as error:  # a request that is not counted would look like no failure
            status, body = 0, repr(error).encode()
        answers[name].append(Answer(sent_s, time.monotonic() - began, status, body))

    def pace() -> None:
        under_way: list[threading.Thread] = []
        while not stop.is_set():
            for name in clients:
                under_way = [it for it in under_way if it.is_alive()]
                under_way.append(threading.Thread(target=send, args=(name,), daemon=True))
                under_way[-1].start()
                stop.wait(PERIOD_S / len(clients))
        for it in under_way:
            it.join()

    pacer = threading.Thread(target=pace, daemon=True)
    pacer.start()
    try:
        yield answers
    finally:
        stop.set()
        pacer.join()
