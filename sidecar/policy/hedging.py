# Hot path: bench/switch.py
"""Tells two kinds of cancelled gRPC call apart: a hedge that has lost, and an abandoned call. Sans-IO.

A client that hedges sends one request several times, and cancels the other attempts at the first response
(gRFC A6). So a cancelled call is a lost hedge if an identical request has just been answered. Identical
requests can be separate calls too. Hence one of the two must be marked as a retry or hedge, or else the
cancelled call must have had a deadline, and have been cancelled at the first response to an identical
request.
"""

from typing import Final

from ..h2.block import Block
from ..h2.octets import part
from .retry import PREVIOUS_ATTEMPTS, is_repetition

CANCEL_WITHIN_S: Final = 0.5  # a busy client may take so long to cancel the losers
COMPARED_BYTES: Final = 256  # of each request's body, which begins with its length
GENERATION_MAX: Final = 1024  # at least so many answers are kept, and at most twice as many


def _fingerprint(request: Block, body: list[bytes] | None) -> int:
    first: bytes = body[0] if body else b""
    if len(first) > COMPARED_BYTES:
        first = part(first, 0, COMPARED_BYTES)
    return hash(request.head.path) ^ hash(first)


def _repetition_key(request: Block) -> int:
    """Returns the key shared by all calls of the request's method that are marked as a retry or hedge."""
    return hash((request.head.path,))


class RecentAnswers:
    """Records when recent gRPC calls to one upstream were answered, in order to recognise lost hedges.

    In the methods, `body` is the request's body, or None if it is no longer kept.
    """

    __slots__ = ("_newer", "_older")

    def __init__(self) -> None:
        self._newer: dict[int, float] = {}
        self._older: dict[int, float] = {}

    def record(self, request: Block, body: list[bytes] | None, now: float) -> None:
        if len(self._newer) >= GENERATION_MAX:
            self._older, self._newer = self._newer, {}
        key = _fingerprint(request, body)
        last = self._newer.get(key)
        if last is not None:
            self._newer[~key] = last  # the answer before the last
        self._newer[key] = now
        if request.extra.wire.find(PREVIOUS_ATTEMPTS) >= 0:  # `in` first tries it as an int: 0.3 µs more
            self._newer[_repetition_key(request)] = now

    def is_lost_hedge(self, request: Block, body: list[bytes] | None, started: float, now: float) -> bool:
        """Whether a call that was cancelled unanswered, before its deadline, is a hedge that has lost."""
        since = max(started, now - CANCEL_WITHIN_S)
        if self._was_answered(_repetition_key(request), since):
            return True
        key = _fingerprint(request, body)
        left_early = bool(request.extra.timeout) and not self._was_answered(~key, started)
        return (left_early or is_repetition(request)) and self._was_answered(key, since)

    def _was_answered(self, key: int, since: float) -> bool:
        return self._newer.get(key, self._older.get(key, since)) > since
