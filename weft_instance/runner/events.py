"""The event loop of `weft run`'s own process: signals and sockets, without asyncio."""

import contextlib
import selectors
import signal
import socket
from collections.abc import Callable

Handler = Callable[[], object]


class Events:
    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._handlers: dict[int, Handler] = {}
        self._signals, self._wake_up = socket.socketpair()
        self._signals.setblocking(False)
        self._wake_up.setblocking(False)
        signal.set_wakeup_fd(self._wake_up.fileno(), warn_on_full_buffer=False)
        self.watch(self._signals.fileno(), self._dispatch_signals)

    def on_signal(self, number: int, handler: Handler) -> None:
        self._handlers[number] = handler
        signal.signal(number, lambda *_: None)  # Python writes its number to the socket

    def watch(self, descriptor: int, handler: Handler, *, writes: bool = False) -> None:
        """Calls `handler` whenever the descriptor is readable, or with `writes` also writable."""
        events = selectors.EVENT_READ | selectors.EVENT_WRITE * writes
        is_known = descriptor in self._selector.get_map()
        (self._selector.modify if is_known else self._selector.register)(descriptor, events, handler)

    def forget(self, descriptor: int) -> None:
        self._selector.unregister(descriptor)

    def handle_next(self, timeout_s: float) -> None:
        for key, _ in self._selector.select(max(0.0, timeout_s)):
            if key.fd in self._selector.get_map():  # an earlier handler may have closed it
                key.data()

    def _dispatch_signals(self) -> None:
        with contextlib.suppress(BlockingIOError):
            for number in self._signals.recv(1024):
                if handler := self._handlers.get(number):
                    handler()
