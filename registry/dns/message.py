"""Decodes queries, and encodes as many records of a reply as fit (RFC 1035, RFC 6891). Sans-IO.

dnspython parses all messages except the most common queries. Our records are already in wire form. A
malformed query gets a bare FORMERR header. An incoming DNS response is ignored, because two servers could
otherwise answer each other for ever.
"""

import struct
from collections import Counter
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rdataclass
import dns.rrset
from dns.rcode import BADVERS, FORMERR, NOTIMP, REFUSED, Rcode
from dns.rdatatype import AAAA, ANY, AXFR, CNAME, IXFR, NS, OPT, SRV, TSIG, A

from .limits import (
    ANSWERS_MAX,
    QUESTION_BYTES_MAX,
    TCP_BYTES_MAX,
    UDP_BYTES_ADVERTISED,
    UDP_BYTES_MAX,
    UDP_BYTES_PLAIN,
)
from .records import QNAME, ROOT, SRV_HEAD, Question, Record, Reply, to_wire

HEADER = struct.Struct("!HHHHHH")  # id, flags, and how many records each section has
QUESTION = struct.Struct("!HH")  # type, class
RECORD = struct.Struct("!HHIH")  # type, class, TTL, and the length of the data
OPT_BYTES = 1 + RECORD.size
# The highest offset for name compression: the 14-bit limit, minus room for a name's offset in its record.
POINTER_MAX = 0x3F00
ADDRESS_BYTES = 16  # the shortest record: an A record whose name is a pointer
_TARGET_AT: dict[int, int] = {SRV: SRV_HEAD.size, NS: 0, CNAME: 0}  # the target name's offset in the data
QR, AA, TC, RD, RA = map(int, (dns.flags.QR, dns.flags.AA, dns.flags.TC, dns.flags.RD, dns.flags.RA))
DO = int(dns.flags.DO)  # plain ints, because each operation on dnspython's flags takes a microsecond
_USUAL_KINDS = {int(kind): kind for kind in (A, AAAA, SRV)}
_USUAL_COUNTS = (b"\0\1\0\0\0\0\0\0", b"\0\1\0\0\0\0\0\1")  # one question, and perhaps EDNS
# The EDNS options that `_parse_fast_path` accepts, as length -> first bytes: none, or a client cookie.
_OPTIONS = {0: b"", 12: b"\0\x0a\0\x08"}
UDP_PLAIN_ANSWERS = 3
"""A UDP client without EDNS gets this many random addresses, and no TC flag (Consul's udp_answer_limit)."""


class Transport(Enum):
    UDP = auto()
    TCP = auto()


class Edns(NamedTuple):
    """The client's EDNS settings. `payload` is the largest UDP answer that it accepts."""

    payload: int
    wants_dnssec: bool


@dataclass(frozen=True, slots=True)
class Query:
    id: int
    question: Question
    transport: Transport
    wants_recursion: bool
    edns: Edns | None
    rdclass: dns.rdataclass.RdataClass = dns.rdataclass.IN

    @property
    def bytes_max(self) -> int:
        if self.transport is Transport.TCP:
            return TCP_BYTES_MAX
        advertised = self.edns.payload if self.edns else 0
        return min(max(advertised, UDP_BYTES_PLAIN), UDP_BYTES_MAX)

    @property
    def answers_max(self) -> int:
        """A close upper bound on the number of records that fit into the response."""
        return min(ANSWERS_MAX, self.bytes_max // ADDRESS_BYTES + 1)


def parse_query(wire: bytes, transport: Transport) -> Query | bytes | None:
    """Returns the query, or an encoded error response, or None if the message must be ignored."""
    if len(wire) < HEADER.size:
        return None
    number, flags, questions, _, _, _ = HEADER.unpack_from(wire)
    if flags & QR:
        return None
    if (flags >> 11) & 0xF:
        return error_header(number, flags, NOTIMP)
    if questions != 1 or len(wire) > QUESTION_BYTES_MAX:
        return error_header(number, flags, FORMERR)
    if usual := _parse_fast_path(wire, number, flags, transport):
        return usual
    try:
        message = dns.message.from_wire(wire)
    except dns.exception.DNSException, ValueError, struct.error:
        return error_header(number, flags, FORMERR)
    return _validate_query(message, transport)


def _parse_fast_path(wire: bytes, number: int, flags: int, transport: Transport) -> Query | None:
    """Reads a plain A, AAAA or SRV query in a tenth of dnspython's time. Returns None for other queries."""
    if wire[4 : HEADER.size] not in _USUAL_COUNTS:
        return None
    labels = []
    at = HEADER.size
    try:
        while length := wire[at]:
            labels.append(wire[at + 1 : at + 1 + length])
            at += 1 + length
        name = dns.name.Name((*labels, b""))  # a compression pointer fails as an overlong label
        kind, rdclass = QUESTION.unpack_from(wire, at + 1)
        at += 1 + QUESTION.size
        edns = None
        if wire[HEADER.size - 1]:
            record, payload, more, length = RECORD.unpack_from(wire, at + 1)
            begins = _OPTIONS.get(length)
            if wire[at] or record != OPT or more & ~DO or begins is None:
                return None
            if not wire.startswith(begins, at + OPT_BYTES):
                return None
            edns = Edns(payload, bool(more))
            at = at + OPT_BYTES + length
    except IndexError, struct.error, dns.exception.DNSException:
        return None
    if at != len(wire) or rdclass != dns.rdataclass.IN or kind not in _USUAL_KINDS:
        return None
    return Query(number, Question(name, _USUAL_KINDS[kind]), transport, bool(flags & RD), edns)


def _validate_query(message: dns.message.Message, transport: Transport) -> Query | bytes:
    (question,) = message.question
    edns = None
    if message.edns >= 0:
        edns = Edns(int(message.payload), bool(message.ednsflags & dns.flags.DO))
    query = Query(
        message.id,
        Question(question.name, question.rdtype),
        transport,
        bool(message.flags & dns.flags.RD),
        edns,
        question.rdclass,
    )
    if message.edns > 0:
        return write(query, Reply(BADVERS, is_ours=False), recursion=False)
    if question.rdclass not in (dns.rdataclass.IN, dns.rdataclass.ANY):
        return write(query, Reply(REFUSED, is_ours=False), recursion=False)
    if question.rdtype in (AXFR, IXFR):
        return write(query, Reply(NOTIMP, is_ours=False), recursion=False)
    if question.rdtype in (OPT, TSIG):
        return write(query, Reply(FORMERR, is_ours=False), recursion=False)
    return query


def encode_normalized(query: Query) -> bytes:
    name = to_wire(query.question.name).lower()
    edns = query.edns
    head = HEADER.pack(0, RD if query.wants_recursion else 0, 1, 0, 0, bool(edns))
    opt = ROOT + RECORD.pack(OPT, edns.payload, DO if edns.wants_dnssec else 0, 0) if edns else b""
    return head + name + QUESTION.pack(query.question.kind, query.rdclass) + opt


def to_reply(message: dns.message.Message) -> Reply:
    answer, authority, additional = map(_to_records, (message.answer, message.authority, message.additional))
    return Reply(message.rcode(), answer, authority, additional, is_ours=False)


def _to_records(section: list[dns.rrset.RRset]) -> list[Record]:
    return [
        Record(to_wire(rrset.name), rrset.rdtype, rrset.ttl, data.to_wire() or b"")
        for rrset in section
        if rrset.rdclass == dns.rdataclass.IN
        for data in rrset
    ]


def error_header(number: int, flags: int, rcode: Rcode) -> bytes:
    echoed = flags & (0xF << 11 | dns.flags.RD)
    return HEADER.pack(number, dns.flags.QR | echoed | rcode, 0, 0, 0, 0)


def write(query: Query, reply: Reply, *, recursion: bool) -> bytes:
    """Encodes a response with as many records as fit. `recursion` sets the RA flag. The truncation flag is
    set only if records of the answer section were dropped (RFC 2181, 9)."""
    writer = _Writer(query)
    wanted = _limit_udp_answers(query, reply)
    counts = [writer.add(wanted), writer.add(reply.authority), 0]
    is_cut = counts[0] < len(wanted)
    if not is_cut:
        counts[2] = writer.add(_additional_records(query, reply))
    flags = QR | reply.rcode & 0xF | AA * reply.is_ours | TC * is_cut
    flags |= RD * query.wants_recursion | RA * recursion
    return writer.finish(flags, counts, _opt_record(query.edns, reply.rcode) if query.edns else b"")


def _opt_record(edns: Edns, rcode: Rcode) -> bytes:
    """Our OPT record (RFC 6891, 6.1.2). It carries the rcode's upper bits, and echoes the DO bit."""
    flags = rcode >> 4 << 24 | (DO if edns.wants_dnssec else 0)
    return ROOT + RECORD.pack(OPT, UDP_BYTES_ADVERTISED, flags, 0)


def _limit_udp_answers(query: Query, reply: Reply) -> list[Record]:
    plain = query.transport is Transport.UDP and query.edns is None and reply.is_ours
    if plain and query.question.kind in (A, AAAA, ANY):
        return reply.answer[: UDP_PLAIN_ANSWERS + sum(record.kind == CNAME for record in reply.answer)]
    return reply.answer


def _additional_records(query: Query, reply: Reply) -> list[Record]:
    """Gives a host's addresses once for each SRV record that names it, as Consul does.

    HAProxy uses each address record for one SRV record only, so it would miss a machine's further instances.
    The repeats come last, so that they never take the room of another host's address.
    """
    if query.question.kind != SRV:
        return reply.additional
    uses = Counter(record.data[SRV_HEAD.size :] for record in reply.answer if record.kind == SRV)
    distinct = dict.fromkeys(reply.additional)
    addresses = (record for record in distinct if record.kind in (A, AAAA))
    repeats = [record for record in addresses for _ in range(uses[record.name] - 1)]
    return [*distinct, *repeats]


class _Writer:
    """Writes records while they fit. A name that the message has already is written as a pointer to it."""

    def __init__(self, query: Query) -> None:
        name = to_wire(query.question.name)
        question = name + QUESTION.pack(query.question.kind, query.rdclass)
        self._id = query.id
        self._message = bytearray(HEADER.size) + question
        self._room = query.bytes_max - (OPT_BYTES if query.edns else 0)
        self._pointers = {QNAME: _name_pointer(HEADER.size), name: _name_pointer(HEADER.size)}

    def add(self, wanted: list[Record]) -> int:
        """Writes the records in order, and returns how many fit."""
        message = self._message
        pointers = self._pointers
        for at, (owner, kind, ttl_s, data) in enumerate(wanted):
            name = pointers.get(owner, owner)
            begin = len(message) + len(name) + RECORD.size
            if begin + len(data) > self._room:
                return at
            message += name
            message += RECORD.pack(kind, dns.rdataclass.IN, ttl_s, len(data))
            message += data
            if kind in _TARGET_AT and begin < POINTER_MAX:
                target = _TARGET_AT[kind]
                pointers.setdefault(data[target:], _name_pointer(begin + target))
        return len(wanted)

    def finish(self, flags: int, counts: list[int], opt: bytes) -> bytes:
        answer, authority, additional = counts
        additional += bool(opt)
        HEADER.pack_into(self._message, 0, self._id, flags, 1, answer, authority, additional)
        return bytes(self._message + opt)


def _name_pointer(at: int) -> bytes:
    """A compression pointer (RFC 1035, 4.1.4)."""
    return (0xC000 | at).to_bytes(2, "big")
