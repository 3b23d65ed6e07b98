"""Answers /v1/health/service and /v1/catalog/service.

An answer depends on two reads: the instances, which the application's token reads with its own query, and
their sidecars. The supervisor's token reads those, because an application that may not see a sidecar would
otherwise be sent past it. Both indexes count the same log, so the answer's index is the greater one.
The catalog's rows have no checks, so that route also reads the instances' health, which has their index.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import aiohttp
import orjson
import structlog
from aiohttp import web

from weft.kernel.aio import run_until_first

from . import answers
from .relay import INDEX, Answer, Relay, Sender
from .supervised import Supervised

HEALTH = "/v1/health/service/"
CATALOG = "/v1/catalog/service/"
ROUNDS_MAX = 3  # of reading both, while the service keeps changing
RETRY_S = 1.0  # how soon a blocking query returns if it cannot watch the sidecars
KNOWN_MAX = 1024
_BLOCKING = ("index", "wait")
_CONSISTENCY = ("dc", "stale", "max_stale", "consistent", "cached")
_FILTERS = ("tag", "filter", "node-meta")
_FALSE = ("0", "f", "false")

log = structlog.get_logger(__name__)


class _Known(NamedTuple):
    """The last sidecars read. `name` is the catalog's spelling, which only /v1/health/connect insists on."""

    name: str
    sidecars: answers.Sidecars


class _Reading(NamedTuple):
    instances: Answer
    rows: list[answers.Row]
    sidecars: answers.Sidecars
    log_index: int


class _Refused(Exception):
    def __init__(self, answer: Answer) -> None:
        self.answer = answer


class Lookups:
    def __init__(self, relay: Relay, supervised: Supervised) -> None:
        self._relay = relay
        self._supervised = supervised
        self._known: dict[str, _Known] = {}  # by the name asked for; only services with sidecars
        self._passing: set[str] = set()  # the services whose last answer was a passing entry
        self._warned: set[tuple[str, str]] = set()
        self.is_closing = asyncio.Event()  # ends the blocking queries

    async def answer(self, request: web.BaseRequest, route: str) -> web.Response:
        name = request.path.removeprefix(route)
        try:
            if request.query.get("index", "0") not in ("", "0"):
                await run_until_first(
                    self._read_instances(request, request.query.items()),
                    self._watch_sidecars(request, name),
                    self.is_closing.wait(),
                )
            reading = await self._read(request, name)
            statuses: answers.Statuses = {}
            if route == CATALOG and reading.sidecars:
                health = await self._read_health(request, name)
                statuses = answers.read_statuses(orjson.loads(health.body) or ())
                if health.log_index < reading.instances.log_index:  # stale, so the next query must not block
                    reading = reading._replace(log_index=health.log_index)
        except _Refused as refused:
            return refused.answer.to_response()
        only_passing = route == HEALTH and request.query.get("passing", "0").lower() not in _FALSE
        choice = answers.choose(reading.rows, reading.sidecars, statuses, only_passing=only_passing)
        rows = choice.plain
        is_passing = bool(choice.meshed) and choice.status == answers.PASSING
        if not is_passing:
            self._passing.discard(name.lower())
        if choice.meshed:
            service = choice.meshed[0].service
            build = answers.health_entry if route == HEALTH else answers.catalog_entry
            rows = [build(choice, *await self._supervised.upstream(service))]
            if is_passing and name.lower() not in self._passing:
                await self._supervised.await_instance(service)  # the catalog may be ahead of the sidecar
                self._passing.add(name.lower())
            if any(map(request.query.get, _FILTERS)) and answers.leaves_some_out(choice, reading.sidecars):
                self._warn_once(
                    "the application's filter selects some instances, but its calls go to all",
                    service,
                    "select them with a subset of a service-resolver",
                )
        response = reading.instances.to_response()
        if rows != reading.rows:
            response.body = orjson.dumps(rows, option=orjson.OPT_INDENT_2 * ("pretty" in request.query))
        response.headers[INDEX] = str(reading.log_index)
        return response

    async def _read(self, request: web.BaseRequest, name: str) -> _Reading:
        """Reads the instances and their sidecars as they were at one moment, so that no change goes unseen.

        That is so once a read finds nothing newer than the read before it.
        """
        query = [pair for pair in request.query.items() if pair[0] not in _BLOCKING]
        instances = await self._read_instances(request, query)
        for _ in range(ROUNDS_MAX):
            rows = orjson.loads(instances.body) or []
            spelling = answers.read_row(rows[0]).service if rows else self._spelling(name)
            sidecars, index = await self._read_sidecars(request, name, spelling)
            reading = _Reading(instances, rows, sidecars, instances.log_index)
            if index <= instances.log_index:
                break
            instances = await self._read_instances(request, query)
            if instances.log_index <= index:
                return _Reading(instances, orjson.loads(instances.body) or [], sidecars, index)
        return reading  # its index is the older one, so the next blocking query returns at once

    async def _read_instances(self, request: web.BaseRequest, query: Iterable[tuple[str, str]]) -> Answer:
        answer = await self._relay.ask(Sender.of(request), "GET", request.path, query)
        if not answer.is_ok:
            raise _Refused(answer)
        return answer

    async def _read_health(self, request: web.BaseRequest, name: str) -> Answer:
        """Reads all instances, because a filter for the catalog's rows names other fields."""
        query = [pair for pair in request.query.items() if pair[0] in _CONSISTENCY]
        answer = await self._relay.ask(Sender.of(request), "GET", HEALTH + name, query)
        if not answer.is_ok:
            raise _Refused(answer)
        return answer

    async def _read_sidecars(
        self, request: web.BaseRequest, name: str, spelling: str
    ) -> tuple[answers.Sidecars, int]:
        """Returns the sidecars and their index. If the registry refuses, returns the last ones, if any."""
        answer = await self._ask_for_sidecars(request, spelling, _CONSISTENCY)
        if not answer.is_ok:
            if name not in self._known:
                raise _Refused(answer)
            return self._known[name].sidecars, 0
        if answer.headers.get("X-Consul-Results-Filtered-By-ACLs") == "true":
            self._warn_once(
                "the token may not see some sidecars, so the application calls past them",
                spelling,
                f"give it service:read on {spelling}-sidecar-proxy, and node:read",
            )
        sidecars = answers.read_sidecars(orjson.loads(answer.body) or ())
        self._known.pop(name, None)
        if sidecars and len(self._known) < KNOWN_MAX:
            self._known[name] = _Known(spelling, sidecars)
        return sidecars, answer.log_index

    async def _watch_sidecars(self, request: web.BaseRequest, name: str) -> None:
        with suppress(aiohttp.ClientError):
            if (await self._ask_for_sidecars(request, self._spelling(name), _CONSISTENCY + _BLOCKING)).is_ok:
                return
        await asyncio.sleep(RETRY_S)

    async def _ask_for_sidecars(self, request: web.BaseRequest, name: str, kept: tuple[str, ...]) -> Answer:
        query = [pair for pair in request.query.items() if pair[0] in kept]
        sender = Sender.with_token(self._supervised.token)
        caching = {key: request.headers[key] for key in ("Cache-Control",) if key in request.headers}
        sender = sender._replace(headers={**sender.headers, **caching})
        return await self._relay.ask(sender, "GET", f"/v1/health/connect/{name}", query)

    def _spelling(self, name: str) -> str:
        return self._known[name].name if name in self._known else name

    def _warn_once(self, event: str, service: str, remedy: str) -> None:
        if (event, service) not in self._warned and len(self._warned) < KNOWN_MAX:
            self._warned.add((event, service))
            log.warning(event, service=service, remedy=remedy)
