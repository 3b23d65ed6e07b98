"""Answers the routes by which an application registers itself, reports its health and leaves.

Each begins with a write that carries the token of the application's request, so the agent decides on it.
"""

import asyncio

import orjson
import structlog
from aiohttp import web
from msgspec.structs import replace

from . import registration
from .relay import Answer, Relay, Sender
from .supervised import Supervised

REGISTER = "/v1/agent/service/register"
REGISTER_CHECK = "/v1/agent/check/register"
DEREGISTER = "/v1/agent/service/deregister/"
DEREGISTER_CHECK = "/v1/agent/check/deregister/"
REPORTS = tuple(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update"))
BY_SERVICE_ID = ("/v1/agent/service/maintenance/", "/v1/agent/health/service/id/", "/v1/agent/service/")

log = structlog.get_logger(__name__)


class OwnInstance:
    def __init__(self, relay: Relay, supervised: Supervised) -> None:
        self._relay = relay
        self._supervised = supervised
        self._writing = asyncio.Lock()

    async def answer(self, request: web.BaseRequest, body: bytes) -> Answer | None:
        """Returns None for a request that is not about the instance. Raises WeftError, Replaced."""
        own = self._supervised.own
        own_ids = (own.id, self._supervised.registered.id or own.id)
        path = request.path
        for route in BY_SERVICE_ID:
            if path != REGISTER and path in (route + own_id for own_id in own_ids):
                return await self._forward(request, route + own.id, body)
        if request.method != "PUT":
            return None
        if route := next(filter(path.startswith, REPORTS), ""):
            return await self._forward(request, route + own.check_id_for(path.removeprefix(route)), body)
        fields = registration.read_fields(body)
        if path == REGISTER and registration.is_itself(fields, own):
            change = self._register(request, fields)
        elif path == REGISTER_CHECK and fields.get("serviceid") in own_ids:
            change = self._register_check(request, fields)
        elif path in (DEREGISTER + own_id for own_id in own_ids):
            change = self._deregister(request)
        elif path.startswith(DEREGISTER_CHECK) and self._is_own_check(path.removeprefix(DEREGISTER_CHECK)):
            change = self._deregister_check(request)
        else:
            if path == REGISTER and fields.get("port") in own.ports:
                log.warning(
                    "the application registers its port under another name, which has no sidecar",
                    name=str(fields.get("name"))[:128],
                    remedy="give that name to --service",
                )
            return None
        try:
            async with self._writing:
                await self._supervised.settled()
                return await change
        finally:
            change.close()

    async def _register(self, request: web.BaseRequest, fields: registration.Fields) -> Answer:
        supervised = self._supervised
        own = supervised.own
        wanted, dropped = registration.read_registration(fields, own)
        wanted = replace(wanted, address=await supervised.usable_address(wanted.address))
        definition = supervised.definition_with(wanted) | {"Checks": list(wanted.checks.values())}
        answer = await self._relay.ask(Sender.of(request), "PUT", REGISTER, body=definition)
        if not answer.is_ok:
            return answer
        self._warn_of_dropped(dropped)
        if (port := fields.get("port")) and port not in own.ports:
            log.warning(
                "the application registers a port that its instance does not have",
                port=str(port)[:16],
                remedy="give that port to --port",
            )
        before = supervised.registered
        replaces = request.query.get("replace-existing-checks", "false").lower() not in ("0", "f", "false")
        if wanted.id == before.id and not replaces:
            checks = before.checks | wanted.checks
            checks.pop(own.left_check_id, None)
            wanted = replace(wanted, checks=checks)
        await supervised.adopt(wanted)
        await self._remove_checks_except(*wanted.checks)
        supervised.on_registered()
        return answer

    async def _register_check(self, request: web.BaseRequest, fields: registration.Fields) -> Answer:
        supervised = self._supervised
        check_id, check = registration.adapt_check(fields, str(fields.get("name") or ""), supervised.own)
        if check is None:
            self._warn_of_dropped([check_id])
            return Answer(200, {}, b"")
        answer = await self._relay.ask(Sender.of(request), "PUT", REGISTER_CHECK, body=check)
        if answer.is_ok:
            before = supervised.registered
            await supervised.adopt(replace(before, checks=before.checks | {check_id: check}))
        return answer

    async def _deregister(self, request: web.BaseRequest) -> Answer:
        """The instance is the supervisor's, and stays. But it gets no calls until the next registration."""
        supervised = self._supervised
        check = registration.left_check(supervised.own)
        answer = await self._relay.ask(Sender.of(request), "PUT", REGISTER_CHECK, body=check)
        if answer.is_ok:
            await supervised.adopt(replace(supervised.registered, checks={check["checkid"]: check}))
            await self._remove_checks_except(check["checkid"])
        return answer

    async def _deregister_check(self, request: web.BaseRequest) -> Answer:
        supervised = self._supervised
        check_id = supervised.own.check_id_for(request.path.removeprefix(DEREGISTER_CHECK))
        answer = await self._forward(request, DEREGISTER_CHECK + check_id, b"")
        if answer.is_ok:
            before = supervised.registered
            checks = {other: check for other, check in before.checks.items() if other != check_id}
            await supervised.adopt(replace(before, checks=checks))
        return answer

    async def _remove_checks_except(self, *kept: str) -> None:
        """Removes the checks of the application's earlier runs, which nobody would ever make pass again."""
        own = self._supervised.own
        sender = Sender.with_token(self._supervised.token)
        query = [("filter", f"ServiceID == {orjson.dumps(own.id).decode()}")]
        listed = await self._relay.ask(sender, "GET", "/v1/agent/checks", query)
        for check_id, check in orjson.loads(listed.body).items() if listed.is_ok else ():
            if check_id not in (own.check_id, *kept) and check["Type"] != "maintenance":
                await self._relay.ask(sender, "PUT", DEREGISTER_CHECK + check_id)

    def _is_own_check(self, asked: str) -> bool:
        own = self._supervised.own
        return asked == own.check_id or asked in self._supervised.registered.checks

    async def _forward(self, request: web.BaseRequest, path: str, body: bytes) -> Answer:
        return await self._relay.ask(Sender.of(request), request.method, path, request.query.items(), body)

    def _warn_of_dropped(self, check_ids: list[str]) -> None:
        if check_ids:
            log.warning(
                "the application's checks do not run: a registry on another machine cannot reach loopback",
                checks=check_ids,
                remedy="use --check-http or --check-grpc",
            )
