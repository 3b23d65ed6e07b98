"""One seed of real servers under an operator."""

import random
from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from ..system import event_loop, sockets, threads
from ..system.kernel import KERNEL
from .machine import Process, substitutes
from .operations import OPERATIONS, Operator
from .site import Site


def draw_operations(seed: int) -> list[str]:
    """The first one is the seed's theme."""
    draw = random.Random(f"operations {seed}")
    return draw.choices(list(OPERATIONS), k=draw.choice((1, 1, 2, 3)))


class SimulatedServers(Site):
    def __init__(self, seed: int, *, trace: bool = False) -> None:
        super().__init__(seed, trace=trace)
        self._seed = seed
        self._operations = draw_operations(seed)

    def run(self) -> None:
        """Raises Violation. It takes over the real process, so call it in a fork."""
        for part in (threads, sockets, event_loop):  # the servers use no files, TLS or child processes
            part.install()
        KERNEL.draw.seed(self._seed)
        random.seed(self._seed)
        with substitutes(self.entries_kept), self._reading_logs():
            self.run_script(Operator(self).run(self._operations))

    @contextmanager
    def _reading_logs(self) -> Iterator[None]:
        """Puts the servers' log lines into the trace. A background task that fails is a violation."""

        def read(logger: object, level: str, line: dict[str, object]) -> None:
            event = str(line.pop("event"))
            process = KERNEL.process
            if isinstance(process, Process):
                self.note(process.machine, event, line)
                error = line.get("exc_info")
                if event.startswith("background task failed") and isinstance(error, BaseException):
                    self.fail(error)
            raise structlog.DropEvent

        processors = structlog.get_config()["processors"]
        before = processors[:]
        processors[:] = [read]  # in place, because loggers may have cached the list
        try:
            yield
        finally:
            processors[:] = before
