"""An agent's DNS: forwards questions to a server, and serves cached answers while no server answers.

The agent normalises each question, so the client's id, letter case and EDNS options reach neither a server
nor a cache key. The answer gets the client's id and case back.
"""

import base64
import struct
from collections.abc import Callable
from dataclasses import replace
from urllib.parse import quote

import dns.exception
import dns.message
from dns.rcode import NOERROR, NXDOMAIN, REFUSED, SERVFAIL
from dns.rdatatype import CNAME, SRV, A

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError

from ...dns.completion import external_hosts
from ...dns.message import (
    AA,
    HEADER,
    QUESTION,
    RA,
    RECORD,
    TC,
    Query,
    Transport,
    encode_normalized,
    parse_query,
    to_reply,
    write,
)
from ...dns.names import Aliases, Kind, is_our_domain, parse_name
from ...dns.records import QNAME, SRV_HEAD, Reply, to_wire
from ...dns.recursor import Recursors
from ...dns.resolver import Forward
from .cache import Cache, CachedResponse, Key
from .own_node import OwnNode
from .server_client import ServerClient

IN_FLIGHT_MAX = 512  # concurrent questions; beyond that, the client's resolver retries
STALE_MAX_S = 24 * 3600.0  # RFC 8767, 5.1 suggests one to three days
# Redis Sentinel blocks on its members' names every 2 s, and suspends fail-over for 30 s after a slow lookup.
# An instance's address is stable, so the agent answers from its cache for this long, and asks afterwards.
STALE_WHILE_REVALIDATE_S = 5.0
CACHE_BYTES_MAX = 8 * 1024 * 1024
QUERY_TIMEOUT_S = 4.0  # the timeout for a server's answer; clients' resolvers give up after five seconds
PATH = "/v1/internal/dns"
SERVFAIL_REPLY = Reply(SERVFAIL, is_ours=False)
# The compression pointer to the question's name. A server's records start with it.
_QNAME_POINTER = b"\xc0\x0c"
_CNAME_IN = QUESTION.pack(CNAME, 1)  # the type and class bytes of a CNAME; a false match only costs a parse
_OUR_SUFFIXES = (b"\x06consul\0", b"\x04weft\0")


class ForwardingResolver:
    """The agent's `DnsResolver`. It refuses invalid queries, and leaves all others to `RemoteAnswers`."""

    def resolve(self, wire: bytes, transport: Transport) -> bytes | Forward | None:
        query = parse_query(wire, transport)
        return Forward(query) if isinstance(query, Query) else query


class RemoteAnswers:
    """Answers DNS queries through `servers`, or through `recursors` for names outside our domains. Each query
    first waits until `own` has synced the local changes. `now` is a monotonic clock in seconds."""

    def __init__(
        self,
        servers: ServerClient,
        token: Callable[[], str],
        recursors: Recursors | None,
        now: Callable[[], float],
        aliases: Aliases | None = None,
        node: str = "",
        own: OwnNode | None = None,
    ) -> None:
        self._own = own
        self._aliases = aliases
        self._servers = servers
        self._token = token
        self._recursors = recursors
        self._now = now
        self._targets = {
            transport: f"{PATH}?agent-node={quote(node, safe='')}&transport={transport.name.lower()}&dns="
            for transport in Transport
        }
        self._cache = Cache(CACHE_BYTES_MAX)
        self._in_flight = 0
        self._refreshes = Tasks()

    async def close(self) -> None:
        await self._refreshes.close()

    async def answer(self, forward: Forward) -> bytes:
        """Returns the DNS response, which is SERVFAIL if neither a server nor the cache has an answer."""
        query = forward.query
        recursors = self._recursors
        if self._aliases and (virtual := self._aliases.get(query.question.name)):
            wire = await self._query_catalog(replace(query, question=query.question._replace(name=virtual)))
            return write(query, _extract_a_records(wire), recursion=bool(recursors))
        wire = await self._query_catalog(query)
        if recursors:
            if not (wire and _header_flags(wire) & AA):
                if query.wants_recursion and not is_our_domain(query.question.name):
                    return await recursors.answer(forward)
            elif (
                _has_external_hosts(wire)
                and (reply := _parse_reply(wire))
                and external_hosts(query.question, reply)
            ):
                return await recursors.answer(Forward(query, reply))
        if wire:
            return self._restore_id_and_case(query, wire)
        return write(query, SERVFAIL_REPLY, recursion=bool(recursors))

    async def _query_catalog(self, query: Query) -> bytes | None:
        prefix = self._targets[query.transport]
        target = prefix + base64.urlsafe_b64encode(encode_normalized(query)).decode().rstrip("=")
        key = Key(target, self._token(), "", "")
        cached = self._cache.get(key)
        if cached is None:
            return await self._refresh(query, key)
        age_s = cached.age_s(self._now())
        if age_s < cached.fresh_s:
            return cached.body
        if age_s > STALE_MAX_S:
            return await self._refresh(query, key)
        if age_s < cached.fresh_s + STALE_WHILE_REVALIDATE_S and _names_an_instance(query, cached.body):
            self._cache.put(key, replace(cached, fresh_s=age_s + QUERY_TIMEOUT_S))  # one refresh at a time
            self._refreshes.spawn(self._refresh(query, key), "DNS refresh")
            return cached.body
        return await self._refresh(query, key) or cached.body

    async def _refresh(self, query: Query, key: Key) -> bytes | None:
        wire = await self._query_server(query, key) if self._in_flight < IN_FLIGHT_MAX else None
        if wire is None:
            return None
        rcode = _header_flags(wire) & 0xF
        if rcode in (NOERROR, NXDOMAIN):
            self._cache.put(key, CachedResponse({}, wire, self._now(), _cache_ttl_s(wire)))
        elif rcode == REFUSED:
            self._cache.drop(key)  # a deleted token must not get stale answers later
        return wire

    async def _query_server(self, query: Query, key: Key) -> bytes | None:
        self._in_flight += 1
        try:
            if self._own and self._own.has_pending_changes:
                await self._own.wait_for_sync()
            response = await self._servers.request("GET", key.target, key.secret, within_s=QUERY_TIMEOUT_S)
        except WeftError:
            return None
        finally:
            self._in_flight -= 1
        if response.status == 403:
            return write(query, Reply(REFUSED, is_ours=False), recursion=False)
        return response.body if response.status == 200 and len(response.body) > HEADER.size else None

    def _restore_id_and_case(self, query: Query, wire: bytes) -> bytes:
        name = to_wire(query.question.name)
        flags = _header_flags(wire) | (RA if self._recursors else 0)
        return struct.pack("!HH", query.id, flags) + wire[4:12] + name + wire[12 + len(name) :]


def _header_flags(wire: bytes) -> int:
    return int.from_bytes(wire[2:4])


def _names_an_instance(query: Query, wire: bytes) -> bool:
    return (
        b"\x08instance" in wire  # spares other names the parsing
        and _header_flags(wire) & 0xF == NOERROR
        and parse_name(query.question.name).kind is Kind.INSTANCE
    )


def _parse_reply(wire: bytes) -> Reply | None:
    """Parses a DNS response, or returns None. Parsing doubles a query's cost, so the usual path skips it."""
    try:
        message = dns.message.from_wire(wire, one_rr_per_rrset=True)
    except dns.exception.DNSException, ValueError, struct.error:
        return None
    return replace(to_reply(message), is_ours=True)


def _extract_a_records(wire: bytes | None) -> Reply:
    reply = _parse_reply(wire) if wire else None
    if reply is None:
        return SERVFAIL_REPLY
    return Reply(reply.rcode, [record._replace(name=QNAME) for record in reply.answer if record.kind == A])


def _first_record_offset(wire: bytes) -> int:
    """The offset of the first answer record's type field, or 0 if it is absent or for another name."""
    at = HEADER.size
    while at < len(wire) and wire[at]:
        at += 1 + wire[at]
    at += 1 + QUESTION.size
    has_answers = wire[6:8] != b"\0\0"
    is_there = has_answers and wire.startswith(_QNAME_POINTER, at) and at + 2 + RECORD.size <= len(wire)
    return at + len(_QNAME_POINTER) if is_there else 0


def _has_external_hosts(wire: bytes) -> bool:
    """Whether the answer may name a host outside our domains, whose address a recursor must add. Returns
    False for a truncated answer, which has no room for more records."""
    at = _first_record_offset(wire)
    if not at or _header_flags(wire) & TC:
        return False
    kind = RECORD.unpack_from(wire, at)[0]
    if kind != SRV:
        return bool(kind == CNAME)
    for _ in range(int.from_bytes(wire[6:8])):
        at += RECORD.size
        end = at + int.from_bytes(wire[at - 2 : at])
        if not wire.endswith(_OUR_SUFFIXES, at + SRV_HEAD.size, end):
            return True
        at = end + len(_QNAME_POINTER)
    return _CNAME_IN in wire[at - len(_QNAME_POINTER) :]  # one of our hosts may be a CNAME for a foreign host


def _cache_ttl_s(wire: bytes) -> float:
    """How long the cache may serve an answer without asking a server. Returns 0 for an empty answer."""
    at = _first_record_offset(wire)
    if not at:
        return 0.0
    kind, _, ttl_s, _ = RECORD.unpack_from(wire, at)
    if ttl_s and kind == CNAME and (reply := _parse_reply(wire)):  # each CNAME of a chain has its own TTL
        ttl_s = min(record.ttl_s for record in reply.answer)
    return float(ttl_s)
