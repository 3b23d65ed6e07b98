# Hot path: bench/switch.py
"""Sans-IO. Tells a gRPC hedge that has lost from a call whose caller has given up. Both are cancelled.

A client that hedges sends one request several times, and cancels the other attempts at the first answer
(gRFC A6). So a hedge has lost if a twin has just been answered. Equal requests can be separate calls too.
Hence one of the two must be marked as a repetition, or the loser must have had a deadline to give up by,
and have left at the first twin's answer.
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
    """Stands for any marked call of the request's method."""
    return hash((request.head.path,))


class RecentAnswers:
    """When the last gRPC calls to one upstream were answered. `body` is None if it is no longer kept."""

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
        """Judges a call that was cancelled without an answer, and before its deadline."""
        since = max(started, now - CANCEL_WITHIN_S)
        if self._was_answered(_repetition_key(request), since):
            return True
        key = _fingerprint(request, body)
        left_early = bool(request.extra.timeout) and not self._was_answered(~key, started)
        return (left_early or is_repetition(request)) and self._was_answered(key, since)

    def _was_answered(self, key: int, since: float) -> bool:
        return self._newer.get(key, self._older.get(key, since)) > since
