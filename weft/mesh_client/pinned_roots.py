"""The roots by which a proxy verifies the servers. They begin as its credential's, and follow a rotation."""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from ..protocol.server_roots import may_follow, roots_digest

SAVE_RETRY_S = 5.0

log = structlog.get_logger(__name__)


class PinnedRoots:
    """`saved_digest` names the roots that a restart would bring back.

    `save` keeps new roots for the next start, and returns whether it could. It is None if there is no place.
    """

    def __init__(self, pem: str) -> None:
        self.pem = pem
        self.saved_digest = roots_digest(pem)
        self.save: Callable[[str], Awaitable[bool]] | None = None

    def follow(self, announced: str) -> None:
        if announced != self.pem and may_follow(self.pem, announced):
            self.pem = announced
            log.info("the servers' roots have changed")

    async def keep(self, on_saved: Callable[[], None]) -> None:
        """Returns once the newest roots are saved, or cannot ever be."""
        while self.save and self.saved_digest != roots_digest(self.pem):
            pem = self.pem
            if await self.save(pem):
                self.saved_digest = roots_digest(pem)
                on_saved()
            else:
                await asyncio.sleep(SAVE_RETRY_S)
