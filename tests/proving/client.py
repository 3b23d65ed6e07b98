"""Runs one client on a host until SIGTERM, and prints its log. The arguments name scene and client."""

import hashlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.proving.scene import HOLD, PAUSE_S, load

CURL = ("curl", "--silent", "--show-error", "--fail")
CALLS_PER_S, TIMEOUT_S = 8, 3  # of a client that keeps its pace


class Log:
    """One JSON line for each event. All hosts share the monotonic clock."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._is_ending = False
        self._writing = threading.Lock()
        signal.signal(signal.SIGTERM, lambda *_: setattr(self, "_is_ending", True))

    def goes_on(self, after_s: float = 0.0) -> bool:
        """Waits, but not beyond the end of the run."""
        until = time.monotonic() + after_s
        while not self._is_ending:
            if self._is_held():
                time.sleep(0.2)
            elif (left_s := until - time.monotonic()) > 0:
                time.sleep(min(left_s, 0.2))
            else:
                return True
        return False

    def _is_held(self) -> bool:
        if is_held := Path(HOLD).exists():
            Path(f"{HOLD}-{self._name}").touch()  # the run waits for this
        return is_held

    def write(self, kind: str, text: str = "") -> None:
        with self._writing:  # threads keep the order of time
            line = json.dumps({"at": time.monotonic(), "kind": kind, "text": text[:400]})
            os.write(1, f"{line}\n".encode())

    def connected(self) -> None:
        self.write("connection")

    def failed(self, error: Exception) -> None:
        self.write("failure", f"{type(error).__name__}: {' '.join(str(error).split())}")

    def answered(self, got: object, right: object) -> None:
        if got == right:
            self.write("call")
        else:
            self.write("wrong", f"got {got!r:.150}, not {right!r:.150}")

    def holds(self, term: object) -> None:
        """`term` changes when the program loses the lock, even if it gets it back."""
        self.write("holds", str(term))

    def waits(self) -> None:
        self.write("waits")

    def follow(self, ticks: Iterator[int]) -> None:
        """A feed of numbers, of which none may be missing."""
        last = next(ticks)
        while self.goes_on():
            self.answered(tick := next(ticks), last + 1)
            last = tick

    def keep_pace(self, call: Callable[[], None]) -> None:
        """Calls at a steady rate, also while earlier calls wait or fail."""

        def attempt() -> None:
            try:
                call()
            except Exception as error:
                self.failed(error)

        with ThreadPoolExecutor(2 * CALLS_PER_S * TIMEOUT_S) as threads:
            while self.goes_on(1 / CALLS_PER_S):
                threads.submit(attempt)

    def run(self, *command: str, stdin: bytes = b"") -> bytes:
        """The output of a program that makes one connection."""
        done = subprocess.run(command, input=stdin, capture_output=True)
        if done.returncode:
            raise ConnectionError(done.stderr.decode())
        self.connected()
        return done.stdout

    def run_into_slow_pipe(self, *command: str) -> str:
        """As `run`, but the reader pauses after the first bytes. Returns the output's SHA-256."""
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as program:
            digest = hashlib.sha256(first := program.stdout.read(1024))
            if first:
                began = time.monotonic()
                self.goes_on(PAUSE_S)
                self.write("pause", f"{time.monotonic() - began:.0f}")
            while part := program.stdout.read(1 << 20):
                digest.update(part)
            if program.wait():
                raise ConnectionError(program.stderr.read().decode())
        self.connected()
        return digest.hexdigest()


def main(scene: str, name: str) -> None:
    (function,) = (it for client, it in load(scene).clients.items() if client.name == name)
    log = Log(name)
    log.write("start")
    while log.goes_on():
        try:
            function(log)
        except Exception as error:
            log.failed(error)
            log.goes_on(1)
    log.write("end")


if __name__ == "__main__":
    main(*sys.argv[1:])
