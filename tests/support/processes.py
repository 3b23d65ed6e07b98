"""The one place where tests start programs that keep running, give them ports, and look at them in /proc."""

import asyncio
import itertools
import os
import random
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Any, Self

from examples.demo import processes as demo
from examples.demo.demo_mesh import ADMIN_PORT
from registry.xds.contract import DEFAULT_PORT
from tests.support.forking import Forked, can_fork
from tests.support.waiting import HANG_S, eventually
from weft.kernel.limits import SIDECAR_PORTS

PORTS = 1_000
BLOCKS = range(12_000, 32_000, PORTS)
"""Below the ports that the kernel hands out: no outgoing connection takes one before it is used."""
USUAL_PORTS = {DEFAULT_PORT, *SIDECAR_PORTS, *range(ADMIN_PORT, ADMIN_PORT + 10)}
"""A server or the demo in another test may take one of these at any moment."""


def _spawn(command: Sequence[Any], log: Path | None, **options: Any) -> Forked | subprocess.Popen:
    if not log:
        return subprocess.Popen(command, **options)
    if can_fork(command) and not options:
        return Forked(command, log, Path.cwd())
    with log.open("ab") as output:
        return subprocess.Popen(command, **{"stdout": output, "stderr": output, **options})


class Child(demo.Child):
    """A running program. The end of a `with` block closes it, and adds its log to an error that passes.

    Its output is appended to `log`, or else goes to pytest. `options` are those of `subprocess.Popen`.
    The base class has `pid`, `exit_code`, `signal` and `kill`.
    """

    def __init__(
        self,
        command: Sequence[Any],
        log: Path | None = None,
        *,
        graceful: bool = True,
        spawn: Callable[..., Forked | subprocess.Popen] = _spawn,
        **options: Any,
    ) -> None:
        process = spawn(command, log, **options)
        super().__init__(log.stem if log else str(command[0]), command, log, process)
        self.stdin, self.stdout, self.stderr = process.stdin, process.stdout, process.stderr
        self._is_graceful = graceful

    def said(self) -> str:
        """The end of its log."""
        return super().said() if self.log else ""

    def wait(self, timeout_s: float | None = None) -> int:
        """Its exit code. Raises subprocess.TimeoutExpired."""
        return self._process.wait(timeout_s)

    def communicate(self, sent: Any = None, timeout_s: float | None = None) -> tuple[Any, Any]:
        """Closes its input, reads its pipes to their ends, and waits for it."""
        return self._process.communicate(sent, timeout_s)

    def terminate(self) -> None:
        """Sends SIGTERM, and does not wait."""
        self.signal(signal.SIGTERM)

    def stop(self, timeout_s: float = HANG_S) -> int:
        """Its exit code after SIGTERM. If it takes longer, kills its family, and raises TimeoutExpired."""
        self.terminate()
        try:
            return self.wait(timeout_s)
        finally:
            self.kill_family()

    def kill_family(self) -> None:
        """Kills it and its descendants. `kill` leaves those alone."""
        for pid in family(self.pid) if self.exit_code is None else ():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.wait()

    def close(self) -> None:
        """Stops it, or kills its family if it is not `graceful`. Closes its pipes."""
        try:
            if self._is_graceful:
                self.stop()
            else:
                self.kill_family()
        finally:
            for pipe in filter(None, (self.stdin, self.stdout, self.stderr)):
                pipe.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        with closing(self):
            if error and (said := self.said()):
                error.add_note(f"--- the end of {self.log}:\n{said}")


class Processes(demo.Processes):
    """Children that log to one folder and stop together. None outlives this process."""

    def start(self, name: str, command: Sequence[str]) -> Child:
        child = Child(command, self._logs / f"{name}.log", spawn=self._spawn)
        self._children.append(child)
        return child

    def _spawn(self, command: Sequence[str], log: Path) -> Forked | subprocess.Popen:
        return Forked(command, log, demo.ROOT) if can_fork(command) else super()._spawn(command, log)


async def output_of(*command: Any) -> bytes:
    """`subprocess.check_output` for a test whose event loop must go on."""
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    output, _ = await process.communicate()
    assert process.returncode == 0, f"{command}: {output.decode(errors='replace')}"
    return output


def _claim_block() -> int:
    """The first of the ports that this process has for itself, also beside other runs of the tests."""
    for first in random.sample(BLOCKS, len(BLOCKS)):
        with socket.socket(socket.AF_UNIX) as claim, suppress(OSError):
            claim.bind(f"\0weft-test-ports-{first}")
            claim.detach()  # the kernel frees the name when the process ends
            return first
    raise AssertionError(f"more than {len(BLOCKS)} test processes need ports")


@cache
def _ports_of(_pid: int) -> Iterator[int]:
    """A forked worker must not go on with the block of its parent."""
    first = _claim_block()
    return itertools.cycle([port for port in range(first, first + PORTS) if port not in USUAL_PORTS])


def free_port() -> int:
    """A TCP port of 127.0.0.1 that nobody listens on just now. Raises AssertionError where there is none."""
    for port in itertools.islice(_ports_of(os.getpid()), PORTS):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError(f"all {PORTS} ports are taken")


def sidecar_port_flag() -> str:
    """Without this flag, two registries that run side by side can give their sidecars the same port."""
    return f"--sidecar-port={free_port()}"


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_for_port(child: Child, port: int) -> None:
    eventually(lambda: listens(port), f"{child.name} listens on {port}", child=child)


def open_files(pid: int | str = "self") -> list[str]:
    """What a process's descriptors point to. Any thread may have opened them, also one of grpcio's."""
    targets = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed since the listing
            targets.append(str(descriptor.readlink()))
    return targets


def read_proc(pid: int | str, name: str) -> str:
    """A file of /proc/PID. It is empty if the process has gone, which it may at any moment."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return ""


def command_line(pid: int) -> list[str]:
    return read_proc(pid, "cmdline").split("\0")


def has_ended(pid: int) -> bool:
    """A zombie has ended too. Only its parent has not asked yet."""
    stat = read_proc(pid, "stat")
    return not stat or stat.rpartition(")")[2].split()[0] in "ZX"


def children(pid: int | str = "self") -> list[int]:
    """Those of all its threads."""
    with suppress(FileNotFoundError, ProcessLookupError):
        threads = [it.name for it in Path(f"/proc/{pid}/task").iterdir()]
        return sorted(
            int(it) for thread in threads for it in read_proc(pid, f"task/{thread}/children").split()
        )
    return []


def family(pid: int) -> list[int]:
    """The process and its descendants, each before its children."""
    return [pid, *(it for child in children(pid) for it in family(child))]
