"""Moves a running instance to a new token, with its credential. The sidecar notices nothing of that."""

import asyncio
import time

import structlog

from weft.api_client.client import ApiError
from weft.api_client.token_source import TokenSource
from weft.kernel.aio import next_tick
from weft.kernel.blocking import on_disk_or
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, WeftError

from .core import WATCH_S, Core
from .credential import CredentialFile
from .instance import Registration
from .own_sidecar import OwnSidecar

log = structlog.get_logger(__name__)


class TokenFollower:
    """The lock `changing` is held during a settings update, a drain or a hot restart."""

    def __init__(
        self, registration: Registration, sidecar: OwnSidecar, core: Core, changing: asyncio.Lock
    ) -> None:
        self.source = TokenSource(registration.api)
        self._registration = registration
        self._sidecar = sidecar
        self._core = core
        self._changing = changing
        self._problem = ""  # the one that was logged last

    async def run(self, credential: CredentialFile) -> None:
        while not self._core.is_ending:
            in_file = await self._read_file()
            has_news = bool(in_file) or credential.must_hand_over
            if self._core.must_try_token(in_file, time.monotonic(), has_news=has_news):
                self._core.on_token_tried(in_file, time.monotonic())
                await self._follow(in_file, credential)
            await next_tick(WATCH_S)

    async def _read_file(self) -> str:
        file = self.source.file
        try:
            return await on_disk_or("", file.parent, self.source.read_file) if file else ""
        except ConfigError as error:
            self._warn("failed to read the token file; keeping the token", error)
            return ""

    async def _follow(self, in_file: str, credential: CredentialFile) -> None:
        # An agent without servers could accept a token that they will refuse.
        if await asyncio.to_thread(self._registration.detect_outage):
            return
        token = in_file or (await asyncio.to_thread(self.source.look_up) if self._core.is_refused else "")
        async with self._changing:
            if self._core.is_ending:
                return
            if token and await self._register_with(token) and in_file:
                self.source.taken = in_file
            await self.hand_over(credential)

    async def _register_with(self, token: str) -> bool:
        """Returns whether the token is in use now."""
        if token == self._registration.api.token:
            return True
        try:
            await asyncio.to_thread(self._registration.resume, self._sidecar.public_port, token)
        except WeftError as error:
            self._warn("failed to register with the new token; keeping the old one", error)
            return False
        self._problem = ""
        log.info("registered with the new token")
        return True

    async def hand_over(self, credential: CredentialFile) -> None:
        """Ties the credential to the token in use, if that is due. Call it with the lock `changing`."""
        starts = self._sidecar.starts
        if not (credential.must_hand_over and self._sidecar.is_serving):
            return  # the next sidecar gets a new credential
        try:
            await credential.hand_over(self._sidecar.public_port)
        except WeftError as error:
            self._warn("failed to hand the credential to the token in use; retrying", error)
            if (
                isinstance(error, ApiError)
                and error.has_code(Code.NOT_FOUND)
                and starts == self._sidecar.starts
            ):
                self._sidecar.restart()  # its servers may be gone, so that it would never know
        else:
            log.info("the instance no longer depends on an earlier token")

    def _warn(self, event: str, error: WeftError) -> None:
        if str(error) != self._problem:
            log.warning(event, error=str(error))
        self._problem = str(error)
