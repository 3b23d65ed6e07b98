"""Runs one client on a host until SIGTERM, and prints its log. The arguments name scene and client."""

import hashlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

from tests.proving.scene import PAUSE_S, load

CURL = ("curl", "--silent", "--show-error", "--fail")


class Log:
    """One JSON line for each event. All hosts share the monotonic clock."""

    def __init__(self) -> None:
        self._is_ending = False
        signal.signal(signal.SIGTERM, lambda *_: setattr(self, "_is_ending", True))

    def goes_on(self, after_s: float = 0.0) -> bool:
        """Waits, but not beyond the end of the run."""
        until = time.monotonic() + after_s
        while not self._is_ending and (left_s := until - time.monotonic()) > 0:
            time.sleep(min(left_s, 0.2))
        return not self._is_ending

    def write(self, kind: str, text: str = "") -> None:
        line = json.dumps({"at": time.monotonic(), "kind": kind, "text": text[:400]})
        os.write(1, f"{line}\n".encode())  # whole, also from a library's thread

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
    log = Log()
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
