"""The HTTP/2 extension frames in which a sidecar reports its application's state to calling sidecars.

The payload is the value of a `State`. It travels in a REPORT frame.

The payload APP_DOWN says that the sidecar refuses all requests, because the application does not listen or
fails a check. It does not change the instance's rank. It only lets callers distinguish those refusals from
load shedding. SERVING ends it.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from weft.protocol.instance_states import State

from ..h2 import frames

if TYPE_CHECKING:
    from .downstream import Downstream

APP_DOWN = b"app_down"
APP_DOWN_FRAME = frames.header(len(APP_DOWN), frames.REPORT, 0, 0) + APP_DOWN
_REPORTED = State.SERVING, State.BUSY, State.NOT_RESPONDING, State.CHECK_FAILED
_BY_PAYLOAD = {state.encode(): state for state in _REPORTED}


def frame(state: State) -> bytes:
    payload = state.encode()
    return frames.header(len(payload), frames.REPORT, 0, 0) + payload


def send(conns: Iterable[Downstream], report: bytes) -> None:
    for conn in conns:
        if conn.peer_is_sidecar and not conn.closing:
            conn.send(report)


def parse(payload: bytes) -> State | None:
    """Returns the state in a frame's payload, or None for a state that only a later version knows."""
    return _BY_PAYLOAD.get(payload)
