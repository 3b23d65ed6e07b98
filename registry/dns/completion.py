"""Adds to a DNS answer the addresses of its CNAME and SRV targets. Sans-IO.

A stub resolver follows no CNAME, so the answer must end in addresses (RFC 1034, 4.3.2). The catalog resolves
targets in our domains, and a recursor all others. Names here are in wire form.
"""

from dataclasses import replace

import dns.name
from dns.rdatatype import AAAA, ANY, CNAME, SRV, A, RdataType

from .limits import ALIAS_HOPS_MAX, LOOKUPS_MAX
from .names import is_our_domain
from .records import QNAME, SRV_HEAD, Question, Record, Reply, to_wire

_ADDRESSES = (A, AAAA, CNAME)


def unresolved_hosts(question: Question, reply: Reply) -> list[dns.name.Name]:
    """Returns the hosts whose addresses the reply lacks. Skips CNAME loops and overlong chains."""
    if question.kind == SRV:
        starts = [record.data[SRV_HEAD.size :] for record in reply.answer if record.kind == SRV]
        by_name = {record.name.lower(): record for record in reply.additional}
    elif question.kind in (A, AAAA, ANY) and reply.answer and reply.answer[0].kind == CNAME:
        starts = [to_wire(question.name)]
        by_name = {(record.name or starts[0]).lower(): record for record in reply.answer}
    else:
        return []
    ends = dict.fromkeys(_follow_cnames(name, by_name) for name in starts)
    return [dns.name.from_wire(name, 0)[0] for name in ends if name]


def external_hosts(question: Question, reply: Reply) -> list[dns.name.Name]:
    return [name for name in unresolved_hosts(question, reply) if not is_our_domain(name)][:LOOKUPS_MAX]


def _follow_cnames(name: bytes, by_name: dict[bytes, Record]) -> bytes:
    for _ in range(ALIAS_HOPS_MAX + 1):
        record = by_name.get(name.lower())
        if record is None:
            return name
        if record.kind != CNAME:
            break
        name = record.data
    return b""


def recursor_qtype(question: Question) -> RdataType:
    """The record type to request from a recursor: A or AAAA, as many recursors refuse ANY (RFC 8482)."""
    return AAAA if question.kind == AAAA else A


def add_host_records(question: Question, reply: Reply, host: dns.name.Name, host_reply: Reply) -> Reply:
    """Adds the address records of `host`. The reply keeps its rcode, as in Consul."""
    name = to_wire(host)
    addresses = (record for record in host_reply.answer if record.kind in _ADDRESSES)
    more = [record._replace(name=name) if record.name == QNAME else record for record in addresses]
    if question.kind == SRV:
        return replace(reply, additional=list(dict.fromkeys(reply.additional + more)))
    return replace(reply, answer=reply.answer + more)
