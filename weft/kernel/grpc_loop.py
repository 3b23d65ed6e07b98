"""An event loop on which gRPC's completions do not queue behind the loop's turns.

grpc.aio writes a byte to a socket for each completion, and its reader takes one byte in each turn. Once that
socket is full, a process gets one completion per turn. With turns of 5 ms, heartbeats then wait for seconds.
"""

import select
from collections.abc import Callable
from typing import Any

from .event_loop import EventLoop

CALLS_PER_TURN = 64


class GrpcLoop(EventLoop):
    def add_reader(self, fd: Any, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        if not str(getattr(getattr(callback, "func", callback), "__module__", "")).startswith("grpc."):
            super().add_reader(fd, callback, *args)
            return
        readable = select.poll()
        readable.register(fd, select.POLLIN)

        def read_while_ready() -> None:
            for _ in range(CALLS_PER_TURN):
                callback(*args)
                if not readable.poll(0):
                    break

        super().add_reader(fd, read_while_ready)
