"""Bounds the calls that have no time-out of their own: file reads and name look-ups."""

import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future

from .troubles import HUNG_S


def unless_hung[T](call: Callable[[], T]) -> T:
    """Runs `call` in a daemon thread and returns its result. Raises TimeoutError after HUNG_S.

    A call that hangs does not delay the process's exit.
    """
    result = Future[T]()

    def run() -> None:
        try:
            result.set_result(call())
        except Exception as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return result.result(HUNG_S)


def lookup_hangs(host: str) -> bool:
    try:
        unless_hung(lambda: socket.getaddrinfo(host, None))
    except (OSError, UnicodeError) as error:
        return isinstance(error, TimeoutError)
    return False
