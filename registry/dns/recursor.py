"""Asks other resolvers about names outside our domains.

An answer must match the query's id and question. Each query has a random id, and its own socket with a random
port (RFC 5452, 9). So a forger has to guess about 32 bits.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import dns.exception
import dns.flags
import dns.message
import structlog
from dns.rcode import NOTIMP, REFUSED, SERVFAIL

from weft.kernel import dialling

from .completion import add_host_records, external_hosts, recursor_qtype
from .limits import COMPLETION_S, RECURSIONS_MAX, RECURSOR_TIMEOUT_S, UDP_BYTES_ADVERTISED
from .message import Query, to_reply, write
from .records import Question, Reply
from .resolver import Forward
from .settings import Recursor

log = structlog.get_logger(__name__)

_RETRY_RCODES = (SERVFAIL, REFUSED, NOTIMP)  # after these rcodes, the next recursor is tried


class Recursors:
    """Tries the recursors in order. `entropy` returns random bytes."""

    def __init__(self, recursors: tuple[Recursor, ...], entropy: Callable[[int], bytes]) -> None:
        self._recursors = recursors
        self._entropy = entropy
        self._in_flight = 0

    async def answer(self, forward: Forward) -> bytes:
        """Answers a query through the recursors. If none answers, or too many queries are in flight, returns
        the catalog's partial answer, or else SERVFAIL."""
        query = forward.query
        reply = forward.partial_reply
        if self._in_flight < RECURSIONS_MAX:
            self._in_flight += 1
            try:
                reply = await (
                    self._resolve_hosts(query, reply) if reply else self._query(query, query.question)
                )
            finally:
                self._in_flight -= 1
        return write(query, reply or Reply(SERVFAIL, is_ours=False), recursion=True)

    async def _resolve_hosts(self, query: Query, reply: Reply) -> Reply:
        question = query.question
        with suppress(TimeoutError):
            async with asyncio.timeout(COMPLETION_S):
                for host in external_hosts(question, reply):
                    response = await self._query(query, Question(host, recursor_qtype(question)))
                    if response is None:
                        break
                    reply = add_host_records(question, reply, host, response)
        return reply

    async def _query(self, query: Query, question: Question) -> Reply | None:
        last = None
        for recursor in self._recursors:
            request = _make_query(question, self._entropy, bool(query.edns and query.edns.wants_dnssec))
            try:
                async with asyncio.timeout(RECURSOR_TIMEOUT_S):
                    response = await _exchange(recursor, request)
            except (OSError, EOFError, TimeoutError, dns.exception.DNSException) as error:
                log.debug("query to a DNS recursor failed", recursor=recursor.host, error=repr(error))
                continue
            last = to_reply(response)
            if last.rcode not in _RETRY_RCODES:
                return last
        return last


def _make_query(
    question: Question, entropy: Callable[[int], bytes], wants_dnssec: bool
) -> dns.message.QueryMessage:
    number = int.from_bytes(entropy(2), "big")
    return dns.message.make_query(
        question.name,
        question.kind,
        use_edns=0,
        want_dnssec=wants_dnssec,
        payload=UDP_BYTES_ADVERTISED,
        flags=dns.flags.RD,
        id=number,
    )


async def _exchange(recursor: Recursor, query: dns.message.Message) -> dns.message.Message:
    """Asks over UDP, and over TCP if the answer is truncated. Raises OSError, EOFError, DNSException."""
    loop = asyncio.get_running_loop()
    waiting: asyncio.Future[dns.message.Message] = loop.create_future()
    transport, _ = await loop.create_datagram_endpoint(
        lambda: _ResponseProtocol(query, waiting), remote_addr=(recursor.host, recursor.port)
    )
    try:
        transport.sendto(query.to_wire())
        response = await waiting
    finally:
        transport.close()
    return await _exchange_tcp(recursor, query) if response.flags & dns.flags.TC else response


async def _exchange_tcp(recursor: Recursor, query: dns.message.Message) -> dns.message.Message:
    reader, writer = await dialling.open_connection(recursor.host, recursor.port)
    try:
        wire = query.to_wire()
        writer.write(len(wire).to_bytes(2, "big") + wire)
        length = int.from_bytes(await reader.readexactly(2), "big")
        response = dns.message.from_wire(await reader.readexactly(length))
    finally:
        writer.transport.abort()
    if not query.is_response(response):
        raise OSError("the DNS response does not match the query")
    return response


class _ResponseProtocol(asyncio.DatagramProtocol):
    def __init__(self, query: dns.message.Message, waiting: asyncio.Future[dns.message.Message]) -> None:
        self._query = query
        self._waiting = waiting

    def datagram_received(self, data: bytes, addr: object) -> None:
        try:
            response = dns.message.from_wire(data)
        except dns.exception.DNSException, ValueError:
            return
        if self._query.is_response(response) and not self._waiting.done():
            self._waiting.set_result(response)

    def error_received(self, exc: Exception) -> None:
        if not self._waiting.done():
            self._waiting.set_exception(exc)
