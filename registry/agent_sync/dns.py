"""DNS of an agent: a server is asked, and while there is none, what was answered lately is told again.

The question is written anew before it is sent, so what a client has beside it (its id, the case of letters,
EDNS options) reaches no server and no key; id and case are put back into the answer.
"""

import base64
import struct
from collections.abc import Callable
from dataclasses import replace

import dns.exception
import dns.flags
import dns.message
from dns.rcode import NOERROR, NXDOMAIN, REFUSED, SERVFAIL
from dns.rdatatype import A

from weft.kernel.errors import WeftError

from ..dns.answer import Reply
from ..dns.message import HEADER, Query, Transport, read, write
from ..dns.names import Aliases
from ..dns.records import ASKED, address_record, packed, wire_of
from ..dns.recursor import Recursors
from ..dns.resolver import Forward
from .cache import Cache, CachedResponse, Key
from .server_client import ServerClient

ASKING_MAX = 512  # questions under way; a resolver asks again
STALE_MAX_S = 24 * 3600.0  # RFC 8767, 5.1 suggests one to three days
CACHE_BYTES_MAX = 8 * 1024 * 1024
ASK_WITHIN_S = 4.0  # resolvers give up after five seconds
PATH = "/v1/internal/dns"


class ForwardingResolver:
    """Takes queries, as `DnsResolver`; what it does not refuse at once is for `RemoteAnswers`."""

    def take(self, wire: bytes, transport: Transport) -> bytes | Forward | None:
        query = read(wire, transport)
        return Forward(query, query.question, NOTHING) if isinstance(query, Query) else query


NOTHING = Reply(SERVFAIL, is_ours=False)


class RemoteAnswers:
    """Asks `servers` with the token that `token` gives; `recursors`, where there are any, about names that no
    server of ours knows. `now` is a monotonic clock in seconds."""

    def __init__(
        self,
        servers: ServerClient,
        token: Callable[[], str],
        recursors: Recursors | None,
        now: Callable[[], float],
        aliases: Aliases | None = None,
    ) -> None:
        self._aliases = aliases
        self._servers = servers
        self._token = token
        self._recursors = recursors
        self._now = now
        self._cache = Cache(CACHE_BYTES_MAX)
        self._under_way = 0

    async def answer(self, asked: Forward) -> bytes:
        """SERVFAIL where no server answers and nothing is remembered."""
        query = asked.query
        if not self._aliases or query.question.name not in self._aliases:
            return await self._answer(asked)
        virtual = query.question._replace(name=self._aliases[query.question.name])
        renamed = replace(query, question=virtual, wants_recursion=False)
        found = await self._answer(Forward(renamed, virtual, NOTHING))
        return write(query, _addresses(found), recursion=bool(self._recursors))

    async def _answer(self, asked: Forward) -> bytes:
        query = asked.query
        key = _key(query, self._token())
        kept = self._cache.get(key)
        if kept and kept.age_s(self._now()) < kept.fresh_s:
            return self._put_back(query, kept.body)
        found = await self._asked(query) if self._under_way < ASKING_MAX else None
        if found is None:
            if kept and kept.age_s(self._now()) <= STALE_MAX_S:
                return self._put_back(query, kept.body)
            return write(query, NOTHING, recursion=bool(self._recursors))
        if self._recursors and query.wants_recursion and _is_foreign(found):
            return await self._recursors.answer(asked)
        if (fresh_s := _fresh_s(found)) is not None:
            self._cache.put(key, CachedResponse({}, found, self._now(), fresh_s))
        elif _is_refused(found):
            self._cache.drop(key)  # a token that has ended is told nothing later either
        return self._put_back(query, found)

    async def _asked(self, query: Query) -> bytes | None:
        """A server's answer; None where there is none."""
        text = base64.urlsafe_b64encode(_wire(query)).decode().rstrip("=")
        target = f"{PATH}?transport={query.transport.name.lower()}&dns={text}"
        self._under_way += 1
        try:
            told = await self._servers.ask("GET", target, self._token(), within_s=ASK_WITHIN_S)
        except WeftError:
            return None
        finally:
            self._under_way -= 1
        if told.status == 403:
            return write(query, Reply(REFUSED, is_ours=False), recursion=False)
        whole = told.status == 200 and len(told.body) >= HEADER.size + len(wire_of(query.question.name))
        return told.body if whole else None

    def _put_back(self, query: Query, wire: bytes) -> bytes:
        """An answer to the same question, as the answer to this client's."""
        name = wire_of(query.question.name)
        number, flags = query.id, _flags(wire)
        flags |= dns.flags.RA if self._recursors else 0
        return struct.pack("!HH", number, flags) + wire[4:12] + name + wire[12 + len(name) :]


def _addresses(wire: bytes) -> Reply:
    """The addresses in an answer, for whichever name was asked."""
    try:
        message = dns.message.from_wire(wire)
    except (dns.exception.DNSException, ValueError, struct.error):
        return NOTHING
    found = [(rrset.ttl, it.address) for rrset in message.answer if rrset.rdtype == A for it in rrset]
    return Reply(message.rcode(), [address_record(ASKED, ttl_s, packed(it)) for ttl_s, it in found])


def _wire(query: Query) -> bytes:
    made = dns.message.make_query(
        query.question.name,
        query.question.kind,
        query.rdclass,
        use_edns=0 if query.edns else False,
        want_dnssec=bool(query.edns and query.edns.wants_dnssec),
        payload=query.edns.payload if query.edns else None,
        flags=dns.flags.RD if query.wants_recursion else 0,
        id=0,
    )
    return made.to_wire()


def _key(query: Query, secret: str) -> Key:
    """Every input of an answer. Letters' case is put back, so it is none."""
    asked = f"{query.question.name.canonicalize()} {query.question.kind} {query.rdclass}"
    how = f"{query.transport.name} {query.edns} {query.wants_recursion}"
    return Key(asked, secret, "", how)


def _is_foreign(wire: bytes) -> bool:
    """Refused, and not by who is answerable for the name."""
    return _is_refused(wire) and not _flags(wire) & dns.flags.AA


def _is_refused(wire: bytes) -> bool:
    return _flags(wire) & 0xF == REFUSED


def _flags(wire: bytes) -> int:
    flags: int = struct.unpack_from("!H", wire, 2)[0]
    return flags


def _fresh_s(wire: bytes) -> float | None:
    """For how long an answer may be told again without asking; None for what is not kept."""
    try:
        message = dns.message.from_wire(wire)
    except (dns.exception.DNSException, ValueError, struct.error):
        return None
    if message.rcode() not in (NOERROR, NXDOMAIN):
        return None
    times = [rrset.ttl for rrset in (*message.answer, *message.authority)]
    return float(min(times, default=0))
