"""The Consul HTTP API (the "view") that `--mesh-discovery` serves to an application on loopback.

It answers service lookups with addresses that lead into the mesh, and handles the application's own
registration and checks. It passes other requests on to the registry.
"""

import asyncio
import logging
import socket
from collections.abc import Coroutine
from typing import Any

import aiohttp
from aiohttp import web

from weft.kernel.aio import Tasks
from weft.kernel.errors import UsageError, WeftError
from weft.protocol.loopback_guard import is_host_allowed, is_origin_allowed

from . import lending
from .lookups import CATALOG, HEALTH, Lookups
from .own_instance import OwnInstance
from .relay import Answer, Relay
from .supervised import Replaced, Supervised

REQUESTS_MAX = 1024  # open ones; each takes up to three descriptors
BODY_BYTES_MAX = 1024 * 1024  # of a request that the view reads
CLOSE_S = 1.0  # how long open requests may take when the view closes
_OWN_ROUTES = ("/v1/agent/service/", "/v1/agent/check/", "/v1/agent/health/service/id/", *lending.LISTS)


class View:
    def __init__(self, relay: Relay, supervised: Supervised) -> None:
        self._relay = relay
        self._supervised = supervised
        self._lookups = Lookups(relay, supervised)
        self._own_instance = OwnInstance(relay, supervised)
        self._tasks = Tasks()
        self._open_requests = 0
        self._runner: web.ServerRunner | None = None

    async def start(self, listener: socket.socket) -> None:
        logger = logging.getLogger(__name__)
        logger.addFilter(_is_own_failure)
        server = web.Server(
            self._handle, handler_cancellation=True, access_log=None, logger=logger, auto_decompress=False
        )
        self._runner = runner = web.ServerRunner(server, shutdown_timeout=CLOSE_S)
        await runner.setup()
        await web.SockSite(runner, listener, backlog=REQUESTS_MAX).start()

    async def close(self) -> None:
        """Stops listening, answers the blocking queries of the catalog, and closes the relay."""
        self._lookups.is_closing.set()
        if self._runner is not None:
            await self._runner.cleanup()
        await self._tasks.close()
        await self._relay.close()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if not is_host_allowed(request.headers):
            return _refusal(403, f"Host {request.host[:100]!r} is not allowed: use 127.0.0.1 or localhost.")
        if not is_origin_allowed(request.headers, "http"):
            return _refusal(403, "Requests from another origin are not allowed.")
        if not request.rel_url.raw_path.startswith("/"):
            return _refusal(400, "The path must begin with a slash.")
        if self._open_requests >= REQUESTS_MAX:
            return _refusal(429, f"Mesh discovery has {REQUESTS_MAX} open requests already.")
        self._open_requests += 1
        try:
            return await self._route(request)
        except Replaced:
            response = web.Response(status=307, headers={"Location": request.raw_path})
            response.force_close()
            return response
        except WeftError as error:
            is_invalid = type(error) is UsageError
            return _refusal(400, str(error)) if is_invalid else _refusal(503, f"Mesh discovery: {error}")
        except (aiohttp.ClientError, TimeoutError) as error:  # its text may have the URL, with a token
            return _refusal(503, f"Mesh discovery: the registry does not answer ({type(error).__name__})")
        finally:
            self._open_requests -= 1

    async def _route(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.headers.get("Expect", "").lower() == "100-continue":
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            request.writer.output_size = 0  # the answer has not begun
        as_service = lending.with_local_secret(request, self._supervised)
        route = next(filter(request.path.startswith, (HEALTH, CATALOG)), "")
        if route and request.method == "GET":
            return await self._lookups.answer(as_service, route)
        passed = as_service if lending.is_catalog_read(request) else request
        if not request.path.startswith(_OWN_ROUTES):
            return await self._relay.pass_through(passed)
        body = await request.clone(client_max_size=BODY_BYTES_MAX).read()
        answering = self._own_instance.answer(as_service, body)
        answer = await (self._to_its_end(answering) if request.method == "PUT" else answering)
        return await self._relay.pass_through(passed, body) if answer is None else answer.to_response()

    async def _to_its_end(self, change: Coroutine[Any, Any, Answer | None]) -> Answer | None:
        """Awaits a change that takes several writes, and that goes on if its client hangs up."""

        async def outcome() -> Answer | Exception | None:
            try:
                return await change
            except (WeftError, Replaced, aiohttp.ClientError, TimeoutError) as error:
                return error

        result: Answer | Exception | None = await asyncio.shield(self._tasks.spawn(outcome(), "registration"))
        if isinstance(result, Exception):
            raise result
        return result


def _refusal(status: int, text: str) -> web.Response:
    return web.Response(status=status, text=text)


def _is_own_failure(record: logging.LogRecord) -> bool:
    """Keeps malformed requests out of the log, because their error quotes them, with any token."""
    return not (record.exc_info and isinstance(record.exc_info[1], aiohttp.http.HttpProcessingError))
