"""Answers /v1/health/service and /v1/catalog/service for `--mesh-discovery`, with addresses in the mesh.

An answer depends on several reads. The application's token reads the instances, with its own query. The
supervisor's token reads their sidecars, because an application that may not see a sidecar would otherwise be
sent past it. All indexes count the same log, so the answer's index is the greatest one.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import aiohttp
import orjson
import structlog
from aiohttp import web

from weft.kernel.aio import run_until_first
from weft.kernel.lru import LruCache
from weft.protocol.peers import qualified

from . import answers
from .addresses import undeclared_keys
from .answers import Entry, Found, Sidecars
from .relay import INDEX, Answer, Relay, Sender
from .supervised import Supervised

HEALTH = "/v1/health/service/"
CATALOG = "/v1/catalog/service/"
CONNECT = "/v1/health/connect/"
CHAIN = "/v1/discovery-chain/"
ROUNDS_MAX = 3  # of reading all, while the service keeps changing
RETRY_S = 1.0  # how soon a blocking query returns if it cannot watch something
KNOWN_MAX = 1024  # services whose sidecars are remembered, and warnings that are not repeated
KNOWN_BYTES_MAX = 32 * 1024 * 1024  # of the answers that the sidecars were read from
NO_SUCH_DATACENTER = 500
_PEER_AGE = "X-Weft-Peer-Age"  # only an established peer's answers have it
_BLOCKING = ("index", "wait")
_CONSISTENCY = ("stale", "max_stale", "consistent", "cached")
_FILTERS = ("tag", "filter", "node-meta")
_FALSE = ("0", "f", "false")

Query = Sequence[tuple[str, str]]

log = structlog.get_logger(__name__)


class _Known(NamedTuple):
    """The last sidecars read. `name` is the catalog's spelling, which only /v1/health/connect insists on."""

    name: str
    sidecars: Sidecars


class _Read(NamedTuple):
    sender: Sender
    path: str
    query: Query


class _Refused(Exception):
    def __init__(self, answer: Answer) -> None:
        self.answer = answer


class _Reading:
    """The reads that one answer is made of, with the index of each, and what they have found."""

    instances: Answer

    def __init__(self, request: web.BaseRequest, relay: Relay, own: Sender) -> None:
        self._relay = relay
        self.query = [pair for pair in request.query.items() if pair[0] not in _BLOCKING]
        self.application = Sender.of(request)
        caching = {key: request.headers[key] for key in ("Cache-Control",) if key in request.headers}
        self.supervisor = own._replace(headers={**own.headers, **caching})
        self.reads: list[_Read] = []
        self.indexes: list[int] = []
        self.entries: list[tuple[Entry, Found | None]] = []

    async def ask(self, sender: Sender, path: str, query: Query) -> Answer:
        answer = await self._relay.ask(sender, "GET", path, query)
        if answer.is_ok or answer.status >= 500:  # a refusal of the token would end each blocking query
            self.reads.append(_Read(sender, path, query))
            self.indexes.append(answer.log_index)
        return answer

    def scope(self, peer: str) -> Query:
        """The query that is as consistent as the application's, and selects nothing."""
        return [*_only(self.query, _CONSISTENCY), *([("peer", peer)] if peer else [])]


class Lookups:
    def __init__(self, relay: Relay, supervised: Supervised) -> None:
        self._relay = relay
        self._supervised = supervised
        self._known = LruCache[str, _Known](KNOWN_BYTES_MAX, KNOWN_MAX)  # by the name asked for
        self._warned = LruCache[tuple[str, str], bool](KNOWN_BYTES_MAX, KNOWN_MAX)
        self.is_closing = asyncio.Event()  # ends the blocking queries

    async def answer(self, request: web.BaseRequest, route: str) -> web.Response:
        try:
            reading, index = await self._read_when_changed(request, route)
        except _Refused as refused:
            return refused.answer.to_response()
        response = reading.instances.to_response()
        found = [meshed for _, meshed in reading.entries if meshed]
        if found or len(reading.entries) != len(_body_of(reading.instances)):
            entries = await self._moved(reading, found) if found else [entry for entry, _ in reading.entries]
            response.body = orjson.dumps(entries, option=orjson.OPT_INDENT_2 * ("pretty" in request.query))
        response.headers[INDEX] = str(index)
        return response

    async def _moved(self, reading: _Reading, found: list[Found]) -> list[Entry]:
        hosts, ports = await self._supervised.addresses(found)
        remaining = iter(hosts)
        await self._warn_of_surprises(reading, found[0].row.service)
        return [
            answers.moved(entry, meshed, next(remaining), ports) if meshed else entry
            for entry, meshed in reading.entries
        ]

    # --- reading ---

    async def _read_when_changed(self, request: web.BaseRequest, route: str) -> tuple[_Reading, int]:
        seen = request.query.get("index", "0")
        if seen in ("", "0"):
            return await self._read_at_one_moment(request, route)
        reading = await self._read(request, route)
        if not seen.isdecimal() or max(reading.indexes) <= int(seen[:20]):
            blocking = _only(request.query.items(), _BLOCKING)
            own, *others = (read._replace(query=[*read.query, *blocking]) for read in reading.reads)
            await run_until_first(self._await_own(own), *map(self._watch, others), self.is_closing.wait())
        return await self._read_at_one_moment(request, route)

    async def _await_own(self, read: _Read) -> None:
        _checked(await self._relay.ask(read.sender, "GET", read.path, read.query))

    async def _watch(self, read: _Read) -> None:
        with suppress(aiohttp.ClientError):
            if (await self._relay.ask(read.sender, "GET", read.path, read.query)).is_ok:
                return
        await asyncio.sleep(RETRY_S)

    async def _read_at_one_moment(self, request: web.BaseRequest, route: str) -> tuple[_Reading, int]:
        """Reads until nothing is newer than an index that was known before, so that no change goes unseen."""
        index = 0
        for _ in range(ROUNDS_MAX):
            reading = await self._read(request, route)
            before = max(index, reading.indexes[0])
            index = max(before, *reading.indexes)
            if index == before:
                break
        return reading, min(before, max(reading.indexes))  # if older, the next blocking query returns at once

    async def _read(self, request: web.BaseRequest, route: str) -> _Reading:
        reading = _Reading(request, self._relay, self._supervised.sender)
        name = request.path.removeprefix(route)
        reading.instances = await self._read_instances(reading, request.path)
        peer = next((value for key, value in reading.query if key == "peer" and value != "default"), "")
        entries = _body_of(reading.instances)
        spelling = answers.parts_of(entries[0])[1]["Service"] if entries else self._spelling(name, peer)
        sidecars = await self._read_sidecars(reading, qualified(name, peer), spelling, peer)
        reading.entries = await self._find(
            reading, entries, sidecars, spelling, peer, qualified(spelling, peer)
        )
        if route == HEALTH and request.query.get("passing", "0").lower() not in _FALSE:
            reading.entries = _with_passing_sidecars(reading.entries)
            if not reading.entries and not peer:
                reading.entries = await self._read_failover(reading, spelling, sidecars)
        return reading

    async def _read_instances(self, reading: _Reading, path: str) -> Answer:
        """If `dc` names a peer, changes the reading's query to say so."""
        answer = await reading.ask(reading.application, path, reading.query)
        datacenter = dict(reading.query).get("dc")
        if answer.status == NO_SUCH_DATACENTER and datacenter and not dict(reading.query).get("peer"):
            reading.query = [
                *(pair for pair in reading.query if pair[0] not in ("dc", "peer")),
                ("peer", datacenter),
            ]
            reading.reads.clear()
            reading.indexes.clear()
            of_peer = await reading.ask(reading.application, path, reading.query)
            answer = of_peer if _PEER_AGE in of_peer.headers else answer
        return _checked(answer)

    async def _read_sidecars(self, reading: _Reading, asked: str, spelling: str, peer: str) -> Sidecars:
        """If the registry refuses, returns the last ones, if any."""
        answer = await reading.ask(reading.supervisor, CONNECT + spelling, reading.scope(peer))
        if not answer.is_ok and (known := self._known.get(asked)):
            return known.sidecars
        sidecars = answers.read_sidecars(_body_of(_checked(answer)))
        if answer.headers.get("X-Consul-Results-Filtered-By-ACLs") == "true":
            self._warn_once(
                "the token may not see some sidecars, so the application calls past them",
                spelling,
                f"give it service:read on {spelling}-sidecar-proxy, and node:read",
            )
        if sidecars:
            self._known.store(asked, _Known(spelling, sidecars), len(answer.body))
        else:
            self._known.drop(asked)
        return sidecars

    async def _find(
        self, reading: _Reading, entries: list[Entry], sidecars: Sidecars, name: str, peer: str, upstream: str
    ) -> list[tuple[Entry, Found | None]]:
        instances: list[Entry] = []
        if answers.may_have_owner(entries, sidecars) or answers.may_have_job(entries):
            instances = _body_of(
                _checked(await reading.ask(reading.supervisor, HEALTH + name, reading.scope(peer)))
            )
            entries = answers.without_jobs(entries, instances)
        owners = answers.owners_by_port(instances, sidecars)
        return [(entry, answers.find(entry, sidecars, owners, upstream)) for entry in entries]

    async def _read_failover(
        self, reading: _Reading, name: str, own_sidecars: Sidecars
    ) -> list[tuple[Entry, Found | None]]:
        """Returns the rows of the first fail-over target that has any, unless an own instance can serve."""
        chain = await reading.ask(reading.application, CHAIN + name, reading.scope(""))
        targets = answers.failover_targets(_body_of(chain)["Chain"]) if chain.is_ok else []
        if targets:
            own = _checked(await reading.ask(reading.supervisor, HEALTH + name, reading.scope("")))
            targets = [] if answers.can_serve(_body_of(own), own_sidecars) else targets
        for service, peer, subset in targets:
            scope = reading.scope(peer)
            query = [*scope, *_only(reading.query, ("passing", *_FILTERS))]
            entries = _body_of(_checked(await reading.ask(reading.application, HEALTH + service, query)))
            of_subset = [*scope, *([("filter", subset)] if subset else [])]
            proxies = _body_of(_checked(await reading.ask(reading.supervisor, CONNECT + service, of_subset)))
            listed = await self._find(reading, entries, answers.read_sidecars(proxies), service, peer, name)
            if meshed := [pair for pair in _with_passing_sidecars(listed) if pair[1]]:
                return [(answers.renamed(entry, name), found) for entry, found in meshed]
        return []

    def _spelling(self, name: str, peer: str) -> str:
        known = self._known.get(qualified(name, peer))
        return known.name if known else name

    # --- warnings ---

    async def _warn_of_surprises(self, reading: _Reading, upstream: str) -> None:
        for entry, found in reading.entries:
            service = answers.parts_of(entry)[1]
            if found and (
                keys := undeclared_keys(service["Tags"] or (), service["Meta"] or {}, found.numbers)
            ):
                event = "an instance names a port that it has not declared, so calls to that port are refused"
                self._warn_once(event, upstream, f"give the port of {keys[0][:128]} to its --port")
        event = "the application filters instances, but a route, split or failover decides before its filter"
        if _only(reading.query, _FILTERS) and "@" not in upstream and not self._warned.get((event, upstream)):
            chain = await self._relay.ask(reading.supervisor, "GET", CHAIN + upstream, reading.scope(""))
            if chain.is_ok and answers.is_rerouted(_body_of(chain)["Chain"]):
                self._warn_once(
                    event, upstream, "give each of their targets an instance with the same tags and metadata"
                )

    def _warn_once(self, event: str, service: str, remedy: str) -> None:
        if not self._warned.get((event, service)):
            self._warned.store((event, service), True, len(service))
            log.warning(event, service=service, remedy=remedy)


def _with_passing_sidecars(listed: list[tuple[Entry, Found | None]]) -> list[tuple[Entry, Found | None]]:
    return [
        (entry, found)
        for entry, found in listed
        if not found or answers.status_of(found.sidecar) == answers.PASSING
    ]


def _only(query: Iterable[tuple[str, str]], names: Sequence[str]) -> Query:
    return [pair for pair in query if pair[0] in names]


def _checked(answer: Answer) -> Answer:
    if not answer.is_ok:
        raise _Refused(answer)
    return answer


def _body_of(answer: Answer) -> Any:
    return orjson.loads(answer.body) or []
