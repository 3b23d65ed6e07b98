"""Clients that keep their pace, also while earlier calls hang. They repeat no request."""

import contextlib
import http.client
import json
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from random import Random

from tests.proving.client import CALLS_PER_S, TIMEOUT_S
from tests.proving.sites.app import answer
from tests.proving.sites.judges import WRONG, Call
from tests.support.machines.hosts import Host


class Client:
    """Calls a port of a host's loopback."""

    def __init__(self, host: Host, port: int) -> None:
        self._host, self._port = host, port
        self._idle: deque[http.client.HTTPConnection] = deque()

    def call(self, chance: Random) -> Call:
        try:
            connection = self._idle.popleft()
        except IndexError:
            connection = http.client.HTTPConnection("orders")
        began = time.monotonic()
        try:
            instance, error = self._ask(connection, chance)
        except (OSError, http.client.HTTPException) as failure:
            instance, error = "", repr(failure)
        if error or chance.random() < 0.2:
            connection.close()
        self._idle.append(connection)
        return Call(began, time.monotonic(), instance, error)

    def close(self) -> None:
        for connection in self._idle:
            connection.close()

    def _ask(self, connection: http.client.HTTPConnection, chance: Random) -> tuple[str, str]:
        path = f"/{chance.choice(('orders', 'carts', 'search'))}/{chance.getrandbits(40):x}"
        body = chance.randbytes(chance.choice((0, 0, 0, 300, 40_000)))
        size = chance.choice((20, 20, 2_000, 50_000))
        headers = {"X-Size": str(size), "X-Work-S": str(chance.choice((0, 0, 0, 0.05, 0.6)))}
        if connection.sock is None:
            connection.sock = self._host.connect(self._port, TIMEOUT_S)
        connection.request("POST" if body else "GET", path, body or None, headers)
        response = connection.getresponse()
        content = response.read()
        if response.status != 200:
            return "", f"{response.status} {response.getheader('x-weft-reason') or content[:160]!r}"
        return response.getheader("X-Instance", ""), "" if content == answer(path, body, size) else WRONG


@contextlib.contextmanager
def calling(client: Client, seed: int, calls: list[Call], log: Path) -> Iterator[None]:
    """Meanwhile each call that ends goes into `calls` and into the file."""
    over, chance = threading.Event(), Random(seed)

    def call(own: Random) -> None:
        calls.append(made := client.call(own))
        file.write(f"{json.dumps(asdict(made))}\n".encode())

    def keep_pace() -> None:
        with ThreadPoolExecutor(2 * CALLS_PER_S * TIMEOUT_S) as threads:
            made = []
            while not over.wait(1 / CALLS_PER_S):
                made.append(threads.submit(call, Random(chance.random())))
        for it in made:
            it.result()

    with log.open("wb", buffering=0) as file, ThreadPoolExecutor(1) as thread:
        pace = thread.submit(keep_pace)
        try:
            yield
        finally:
            over.set()
            pace.result()
