"""asyncio's own event loop, on simulated sockets. It also stands for uvloop's."""

import asyncio
import asyncio.events
import asyncio.sslproto
import contextvars
import itertools
from collections.abc import Callable
from functools import partial
from typing import Any

import uvloop

from .kernel import KERNEL, Handler

_numbers = itertools.count()


class _Numbered:
    """A set of these is iterated in the same order in each run."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._number = next(_numbers)
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number


class _Task(_Numbered, asyncio.Task):
    pass


class _Future(_Numbered, asyncio.Future):
    pass


class EventLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(lambda loop, work, **options: _Task(work, loop=loop, **options))
        self._process = KERNEL.process
        self._process.loops.append(self)

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)

    def _start_serving(self, factory: Any, listener: Any, *rest: Any) -> None:
        """asyncio tries to accept again a second after EMFILE, even if the server has closed since."""
        if listener.fileno() >= 0:
            super()._start_serving(factory, listener, *rest)

    def add_signal_handler(self, number: int, callback: Callable[..., object], *arguments: Any) -> None:
        call = partial(self.call_soon_threadsafe, callback, *arguments, context=contextvars.copy_context())
        self._process.handlers[number] = Handler(lambda: self.is_closed() or call(), callback)

    def remove_signal_handler(self, number: int) -> bool:
        return self._process.handlers.pop(number, None) is not None


def _once(close: Callable[[Any], None]) -> Callable[[Any], None]:
    """A second `close` makes asyncio's TLS transport unusable. uvloop's ignores it."""
    return lambda transport: None if transport._closed else close(transport)


def install() -> None:
    tls_transport = asyncio.sslproto._SSLProtocolTransport
    tls_transport.close = _once(tls_transport.close)
    uvloop.Loop = asyncio.new_event_loop = asyncio.events.new_event_loop = EventLoop
