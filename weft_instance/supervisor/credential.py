"""Keeps the credential of a supervised instance: across restarts, outages and moves of the servers."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import structlog

from weft.api_client.client import START_PAUSE_S, START_S, ApiError
from weft.identity.credential import Credential, load
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, Unavailable, WeftError
from weft.kernel.saver import saver_of

from .instance import Registration

RETRY_DELAY_S = 1.0
CLONE = 409  # the HTTP status with which the agent of a cloned machine refuses a registration

log = structlog.get_logger(__name__)


class CredentialFile:
    """Maintains the sidecar's credential. It is saved at `path`, if any, for the next start."""

    def __init__(self, registration: Registration, path: Path | None) -> None:
        self._registration = registration
        self._current = _load(path) if path else None
        self._problem = ""  # the problem that was logged last
        self._is_refused = False  # since the last registration
        self.path = path
        self.instance_key = ""  # empty until there is a credential
        self.is_old = False  # the credential is from an earlier run, and may be revoked

    async def obtain(
        self, on_retry: Callable[[str], None] = lambda _: None, *, awaits_agent: bool = True
    ) -> None:
        """Registers the instance, or reuses the saved credential during an outage. Raises ApiError.

        With `awaits_agent`, a local agent that refuses connections first gets time to start.
        """
        patient_until = time.monotonic() + (START_S if awaits_agent else 0.0)
        while failure := await self._try_register():
            is_refused = isinstance(failure.__cause__, ConnectionRefusedError)
            may_be_starting = is_refused and self._registration.is_local and time.monotonic() < patient_until
            if not may_be_starting and await self._is_usable():
                log.warning("registry unavailable; using the saved credential")
                self.is_old = True
                return
            if not self._problem:
                log.warning("instance registration failed; retrying", error=str(failure))
            self._problem = str(failure)
            on_retry(f"cannot register yet: {failure}")
            await asyncio.sleep(START_PAUSE_S if may_be_starting else RETRY_DELAY_S)

    def adopt(self, text: str, *, is_old: bool) -> None:
        """Takes over the old supervisor's credential, the JSON `text`, in a hot restart.

        Registering again would revoke that credential.
        """
        self._current = Credential.from_json(text.encode())
        self.is_old = is_old
        self._use(self._current)

    async def save(self) -> None:
        await self._keep(self._current)

    def _use(self, credential: Credential) -> None:
        self.instance_key = credential.instance_key
        self._registration.hold(credential)

    @property
    def current(self) -> Credential:
        assert self._current is not None
        return self._current

    @property
    def must_hand_over(self) -> bool:
        """Whether the credential may still belong to an earlier token than the one that works."""
        api = self._registration.api
        return self._registration.credential_token != api.token and not api.spare.is_in_use

    async def hand_over(self, sidecar_port: int) -> None:
        """Raises ApiError, Unavailable."""
        await asyncio.to_thread(self._registration.hand_over, sidecar_port, self.current)

    async def replace(self) -> None:
        """Gets a credential for the next sidecar. It keeps the old one if the token has ended, and in an
        outage unless the last answer was a refusal. Raises ApiError."""
        while (failure := await self._try_register()) and not await self._is_usable():
            if str(failure) != self._problem:
                log.warning("instance registration failed; retrying", error=str(failure))
            self._problem = str(failure)
            await asyncio.sleep(RETRY_DELAY_S)

    async def refresh_server_addresses(self) -> None:
        """Writes the servers' current addresses into the file. The secret and the sidecar's certificate stay
        valid. A forged address is harmless, because the sidecar verifies the pinned root."""
        with contextlib.suppress(WeftError):
            addresses = await asyncio.to_thread(self._registration.server_addresses)
            saved = self._current
            if saved and addresses and set(addresses) != set(saved.registry_addresses):
                await self._keep(replace(saved, registry_addresses=addresses))
                log.info("server addresses changed", addresses=addresses)

    async def save_roots(self, pem: str) -> bool:
        return self._current is None or await self._keep(replace(self._current, registry_ca_pem=pem))

    async def deregister(self, *, is_outage: bool) -> None:
        """Deregisters the instance and deletes its credential file. During an outage the file is kept. The
        servers have not revoked the credential then, and the next start can use it without them."""
        try:
            await asyncio.to_thread(self._registration.deregister)
        except WeftError as error:
            if self._current:
                log.warning("failed to deregister the instance", error=str(error))
            return
        if self.path and not is_outage and not await asyncio.to_thread(self._registration.detect_outage):
            await self._keep(None)

    async def _keep(self, credential: Credential | None) -> bool:
        """Returns False if the file is not written yet."""
        self._current = credential
        if self.path is None:
            return True
        saver = saver_of(self.path.parent)
        saver.save(self.path, credential.to_json() if credential else None)
        return not await saver.flush()

    async def _try_register(self) -> WeftError | None:
        """Tries to register once. Returns a transient error, and raises a permanent one as ApiError."""
        registration = self._registration
        saved = self._current
        if saved and (outage := await asyncio.to_thread(registration.detect_outage)):
            return outage  # skip the registration attempt: it would fail too, and much more slowly
        try:
            credential = await asyncio.to_thread(registration.register)
        except Unavailable as error:
            return error
        except ApiError as error:
            is_dropped = error.has_code(Code.NOT_FOUND)  # by a restore, before it got its credential
            if error.status >= 500 or is_dropped or (error.status == CLONE and await self._node() is None):
                return error
            if error.status != 403:
                raise
            if saved and await asyncio.to_thread(registration.trust_domain) not in ("", saved.trust_domain):
                return Unavailable("the registry belongs to another cluster, or is not restored yet")
            if saved and error.has_code(Code.TOKEN_UNKNOWN):
                return await self._try_resume(saved, error)
            raise self._on_refusal(error) from None
        await self._keep(credential)
        self._on_registered(credential)
        return None

    async def _try_resume(self, saved: Credential, refusal: ApiError) -> WeftError | None:
        """Registers the instance by its credential. If that is dead too, raises the token's `refusal`."""
        self._registration.hold(saved)
        try:
            await asyncio.to_thread(self._registration.resume, 0)
        except Unavailable as error:
            return error
        except ApiError as error:
            if error.status >= 500:
                return error
            raise self._on_refusal(refusal) from None
        self._on_registered(saved)
        return None

    def _on_refusal(self, error: ApiError) -> ApiError:
        self._is_refused = True
        if self._registration.api.local_secret:  # the refusal or its hint says what to do
            return error
        remedy = f"give a token that may register {self._registration.instance.service}"
        return ApiError(error.status, f"{error.text.rstrip('.')}; {remedy}")

    def _on_registered(self, credential: Credential) -> None:
        self._use(credential)
        self.is_old = False
        self._is_refused = False
        self._problem = ""

    async def _is_usable(self) -> bool:
        """Whether the saved credential may be in force, and names this node, which a clone's does not."""
        saved = self._current
        node = await self._node()
        if saved is None or self._is_refused or node not in ("", saved.instance_key.split("/")[1]):
            return False
        self._use(saved)
        return True

    async def _node(self) -> str | None:
        return await asyncio.to_thread(self._registration.fetch_node_name)


def _load(path: Path) -> Credential | None:
    try:
        return load(path)
    except ConfigError:
        return None
