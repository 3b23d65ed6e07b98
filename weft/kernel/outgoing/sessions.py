"""aiohttp sessions for inner traffic."""

from ssl import SSLContext
from typing import Any

import aiohttp

from .. import trust


def open_session(**options: Any) -> aiohttp.ClientSession:
    """Takes the options of `ClientSession`. A request that passes no `ssl` trusts the machine's roots,
    whatever context its connector has. So pass other roots with each request."""
    return aiohttp.ClientSession(
        trust_env=False, request_class=_Request, middlewares=(_add_roots,), **options
    )


class _Request(aiohttp.ClientRequest):
    machine_context: SSLContext | None = None

    @property
    def ssl(self) -> SSLContext | bool | aiohttp.Fingerprint:
        return self.machine_context or super().ssl


async def _add_roots(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Runs again after each redirect, so plain HTTP never waits for the disk of the roots."""
    if isinstance(request, _Request) and request.url.scheme == "https" and request.ssl is True:
        request.machine_context = await trust.load_default_context("http/1.1")
    return await send(request)
