"""Answers the `--mesh-discovery` routes by which an application registers, reports its health and leaves.

Each begins with a write that carries the token of the application's request, so the agent decides on it.
Only what the application has made is ever removed for it: an operator's checks and maintenance stay.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import orjson
import structlog
from aiohttp import web
from msgspec.structs import replace

from . import own_rows, registration
from .lending import LISTS
from .relay import Answer, Relay, Sender
from .state import Registered
from .supervised import Supervised

REGISTER = "/v1/agent/service/register"
REGISTER_CHECK = "/v1/agent/check/register"
DEREGISTER = "/v1/agent/service/deregister/"
DEREGISTER_CHECK = "/v1/agent/check/deregister/"
MAINTENANCE = "/v1/agent/service/maintenance/"
REPORTS = tuple(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update"))
BY_SERVICE_ID = (MAINTENANCE, DEREGISTER, "/v1/agent/health/service/id/", "/v1/agent/service/")
NOT_FOUND = 404
_DONE = Answer(200, {}, b"")
_TRUE = ("1", "t", "true")
_FALSE = ("0", "f", "false")

log = structlog.get_logger(__name__)


class OwnInstance:
    def __init__(self, relay: Relay, supervised: Supervised) -> None:
        self._relay = relay
        self._supervised = supervised
        self._writing = asyncio.Lock()

    async def answer(self, request: web.BaseRequest, body: bytes) -> Answer | None:
        """Returns None for a request that is not about the instance. Raises WeftError, Replaced."""
        own = self._supervised.own
        path = request.path
        is_write = request.method == "PUT"
        if path != REGISTER and (route := next(filter(path.startswith, BY_SERVICE_ID), "")):
            return await self._answer_by_id(request, route, body)
        if request.method == "GET" and path in LISTS:
            return await self._list(request)
        if not is_write:
            return None
        if route := next(filter(path.startswith, REPORTS), ""):
            return await self._forward(request, route + own.check_id_for(path.removeprefix(route)), body)
        fields = registration.read_fields(body)
        if path == REGISTER and registration.is_itself(fields, own):
            return await self._in_turn(self._register(request, fields))
        if path == REGISTER_CHECK and self._find(fields.get("serviceid")):
            return await self._in_turn(self._register_check(request, fields))
        if path.startswith(DEREGISTER_CHECK):
            check_id = own.check_id_for(path.removeprefix(DEREGISTER_CHECK))
            if check_id in self._supervised.registered.check_ids or path.endswith(f"/{own.check_id}"):
                return await self._in_turn(self._deregister_check(request, check_id))
        if path == REGISTER and fields.get("port") in own.ports:
            log.warning(
                "the application registers its port under another name, which has no sidecar",
                name=str(fields.get("name"))[:128],
                remedy="give that name to --service",
            )
        return None

    async def _answer_by_id(self, request: web.BaseRequest, route: str, body: bytes) -> Answer | None:
        asked = request.path.removeprefix(route)
        found = self._find(asked)
        if found is None:
            return None
        if request.method == "PUT" and route == DEREGISTER:
            return await self._in_turn(self._deregister(request, asked))
        is_valid = request.query.get("enable", "").lower() in (*_TRUE, *_FALSE)
        if request.method == "PUT" and route == MAINTENANCE and is_valid:
            return await self._in_turn(self._set_maintenance(request, asked))
        answer = await self._forward(request, route + self._row_id(found), body)
        return self._renamed(answer, own_rows.with_own_id) if asked == found.id else answer

    async def _list(self, request: web.BaseRequest) -> Answer:
        own = self._supervised.own
        registered = self._supervised.registered
        query = (
            (key, own_rows.with_row_ids(value, registered, own) if key == "filter" else value)
            for key, value in request.query.items()
        )
        answer = await self._relay.ask(Sender.of(request), "GET", request.path, query)
        return self._renamed(answer, own_rows.with_own_ids) if answer.is_ok else answer

    def _renamed(self, answer: Answer, rename: Callable[[Any, Registered, registration.Own], Any]) -> Answer:
        try:
            shown = orjson.loads(answer.body)
        except orjson.JSONDecodeError:  # a refusal, or a status as text
            return answer
        renamed = rename(shown, self._supervised.registered, self._supervised.own)
        return answer if renamed == shown else answer._replace(body=orjson.dumps(renamed))

    async def _in_turn(self, change: Coroutine[Any, Any, Answer | None]) -> Answer | None:
        try:
            async with self._writing:
                await self._supervised.settled()
                return await change
        finally:
            change.close()

    def _find(self, asked: object) -> Registered | None:
        """An id that the application has deregistered is unknown, so that it registers again."""
        own = self._supervised.own
        registered = self._supervised.registered
        found = registered.find(asked)
        if found and own.left_check_id not in found.checks:
            return found
        return registered if asked == own.id else None

    def _row_id(self, found: Registered) -> str:
        own = self._supervised.own
        return own.id if found is self._supervised.registered else own.row_id_for(found.id)

    # --- the changes ---

    async def _register(self, request: web.BaseRequest, fields: registration.Fields) -> Answer:
        supervised = self._supervised
        own = supervised.own
        wanted, dropped = registration.read_registration(fields, own)
        usable = replace(wanted, address=await supervised.usable_address(wanted.address))
        listed_at = supervised.definition_with(usable)["Address"]
        wanted = replace(usable, rest=registration.moved_rest(wanted, listed_at, own))
        after = own_rows.with_registration(
            supervised.registered,
            wanted,
            own,
            replaces_checks=request.query.get("replace-existing-checks", "false").lower() not in _FALSE,
            is_new_run=supervised.is_new_run,
        )
        definition = supervised.definition_with(after)
        if after.find(wanted.id) is not after:
            definition = own_rows.further_definition(wanted, own, definition["Address"], {})
        checks = [check | {"serviceid": definition["ID"]} for check in wanted.checks.values()]
        answer = await self._write(request, REGISTER, definition | {"Checks": checks})
        if not answer.is_ok:
            return answer
        self._warn_of_dropped(dropped)
        if wanted.port and wanted.port not in own.ports:
            log.warning(
                "the application registers a port that its instance does not have",
                port=str(wanted.port)[:16],
                remedy="give that port to --port",
            )
        await self._adopt(after)
        supervised.on_registered()
        return answer

    async def _register_check(self, request: web.BaseRequest, fields: registration.Fields) -> Answer | None:
        owner = self._find(fields["serviceid"])
        if owner is None:
            return None
        check_id, check = registration.adapt_check(
            fields, str(fields.get("name") or ""), self._supervised.own
        )
        if check is None:
            self._warn_of_dropped([check_id])
            return _DONE
        return await self._add_check(request, owner, check)

    async def _set_maintenance(self, request: web.BaseRequest, asked: str) -> Answer | None:
        """A row's one maintenance is for operators and drains, so the application gets a check."""
        own = self._supervised.own
        owner = self._find(asked)
        if owner is None:
            return None
        if request.query["enable"].lower() in _TRUE:
            check = registration.maintenance_check(own, owner, request.query.get("reason", ""))
            return await self._add_check(request, owner, check)
        if own.maintenance_check_id(owner) in owner.checks:
            answer = await self._deregister_check(request, own.maintenance_check_id(owner))
            return _DONE if answer.status == NOT_FOUND else answer
        return _DONE

    async def _add_check(
        self, request: web.BaseRequest, owner: Registered, check: registration.Fields
    ) -> Answer:
        after = own_rows.with_check(self._supervised.registered, owner, check)
        answer = await self._write(request, REGISTER_CHECK, check | {"serviceid": self._row_id(owner)})
        if answer.is_ok:
            await self._adopt(after)
        return answer

    async def _deregister(self, request: web.BaseRequest, asked: str) -> Answer | None:
        """The instance is the supervisor's, and stays. But it gets no calls until the next registration."""
        own = self._supervised.own
        before = self._supervised.registered
        gone = self._find(asked)
        if gone is None:
            return None
        after = own_rows.without_registration(before, gone, own)
        if gone is not before:
            answer = await self._forward(request, DEREGISTER + self._row_id(gone), b"")
        elif own.left_check_id in after.checks:
            answer = await self._write(request, REGISTER_CHECK, registration.left_check(own))
        else:
            answer = await self._write(request, REGISTER, self._supervised.definition_with(after))
        if answer.is_ok or answer.status == NOT_FOUND:
            await self._adopt(after)
        return answer

    async def _deregister_check(self, request: web.BaseRequest, check_id: str) -> Answer:
        answer = await self._forward(request, DEREGISTER_CHECK + check_id, b"")
        if answer.is_ok or answer.status == NOT_FOUND:
            await self._supervised.adopt(self._supervised.registered.without_checks((check_id,)))
        return answer

    async def _adopt(self, after: Registered) -> None:
        """Also removes the application's checks that `after` lacks, which nobody would make pass again."""
        ended = self._supervised.registered.check_ids - after.check_ids
        await self._supervised.adopt(after)
        for check_id in sorted(ended):
            await self._relay.ask(self._supervised.sender, "PUT", DEREGISTER_CHECK + check_id)

    async def _write(self, request: web.BaseRequest, path: str, body: object) -> Answer:
        return await self._relay.ask(Sender.of(request), "PUT", path, body=body)

    async def _forward(self, request: web.BaseRequest, path: str, body: bytes) -> Answer:
        return await self._relay.ask(Sender.of(request), request.method, path, request.query.items(), body)

    def _warn_of_dropped(self, check_ids: list[str]) -> None:
        if check_ids:
            log.warning(
                "the application's checks do not run: a registry on another machine cannot reach loopback",
                checks=check_ids,
                remedy="use --check-http or --check-grpc",
            )
