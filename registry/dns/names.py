"""Parses the name in a question. Sans-IO.

    [tag.]NAME.service[.DC].DOMAIN      _NAME._TAG[.service][.DC].DOMAIN  (RFC 2782; the tag "tcp" is no tag)
    NAME.connect[.DC].DOMAIN            NAME.query[.DC].DOMAIN
    NAME.virtual[.DC].DOMAIN            HEX.addr[.DC].DOMAIN
    NAME.node[.DC].DOMAIN               NAME.ingress[.DC].DOMAIN
    ID.NAME.instance[.DC].DOMAIN

DC is a datacenter, or pairs such as `dc1.dc`, `west.peer` and `default.ns`. After `virtual` it may be a
peer's bare name. After `service`, the pair `grpc.port` selects a named port. Names are case-insensitive
(RFC 4343).
"""

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto

import dns.exception
import dns.name
import dns.reversename

from weft.protocol.peers import split_qualified

Aliases = Mapping[dns.name.Name, dns.name.Name]
"""Maps a legacy host name to a `NAME.virtual` name. The host name resolves to that virtual address."""

DOMAINS = (dns.name.from_text("consul."), dns.name.from_text("weft."))
DEFAULT = b"default"  # the only namespace, and the only partition
NAME_SERVER = b"ns"
_DOMAINS = {domain.labels[0]: domain for domain in DOMAINS}
_REVERSE = ([b"in-addr", b"arpa"], [b"ip6", b"arpa"])


class Kind(Enum):
    APEX = auto()  # the domain itself
    EMPTY = auto()  # an empty non-terminal, such as `service.consul`
    NAME_SERVER = auto()
    SERVICE = auto()
    CONNECT = auto()
    INGRESS = auto()
    VIRTUAL = auto()
    INSTANCE = auto()
    QUERY = auto()
    NODE = auto()
    ADDRESS = auto()
    REVERSE = auto()
    NOTHING = auto()  # an invalid name in our domains
    FOREIGN = auto()  # outside our domains


@dataclass(frozen=True, slots=True)
class Target:
    """A parsed name. `label` and `tag` are in lower case. Names in the answer end in `domain`."""

    kind: Kind
    domain: dns.name.Name = DOMAINS[0]
    label: bytes = b""
    tag: bytes = b""
    datacenter: bytes = b""  # b"" is the local datacenter
    peer: bytes = b""
    port: bytes = b""  # b"" is the default port


_KINDS = {
    b"service": Kind.SERVICE,
    b"connect": Kind.CONNECT,
    b"node": Kind.NODE,
    b"addr": Kind.ADDRESS,
    b"query": Kind.QUERY,
    b"virtual": Kind.VIRTUAL,
    b"instance": Kind.INSTANCE,
    b"ingress": Kind.INGRESS,
}


def fold_case(name: str) -> bytes:
    """Lowercases a name for comparison. DNS folds only ASCII letters (RFC 4343)."""
    return name.encode().lower()


def parse_name(name: dns.name.Name) -> Target:
    """Parses the name in a DNS question, which must be absolute."""
    labels = [label.lower() for label in name.labels[:-1]]
    if labels and (domain := _DOMAINS.get(labels[-1])):
        return _parse_labels(labels[:-1], domain)
    return Target(Kind.REVERSE if labels[2:] and labels[-2:] in _REVERSE else Kind.FOREIGN)


def is_our_domain(name: dns.name.Name) -> bool:
    """Whether an absolute name is in our domains. Such a name must never reach a recursor."""
    return len(name.labels) > 1 and name.labels[-2].lower() in _DOMAINS


def virtual_name(service: str) -> dns.name.Name:
    """The virtual DNS name of a service like `orders` or `orders@west`. Raises DNSException if too long."""
    name, peer = split_qualified(service)
    return dns.name.from_text(f"{name}.virtual.{peer}.peer" if peer else f"{name}.virtual", DOMAINS[0])


def reverse_address(name: dns.name.Name) -> str:
    try:
        return str(ipaddress.ip_address(dns.reversename.to_address(name)))
    except dns.exception.DNSException, ValueError:
        return ""


def hex_address(label: bytes) -> str:
    """Decodes an address from 8 or 32 hexadecimal digits. Returns "" for any other label."""
    if len(label) not in (8, 32) or label.strip(b"0123456789abcdef"):
        return ""
    return str(ipaddress.ip_address(bytes.fromhex(label.decode())))


def _parse_labels(labels: list[bytes], domain: dns.name.Name) -> Target:
    if not labels:
        return Target(Kind.APEX, domain)
    for at in reversed(range(len(labels))):
        if at > 1 and labels[at + 1 : at + 2] == [b"port"] and labels[at - 1] == b"service":
            continue  # a port may be named like a kind, such as `query`
        if labels[at] in _KINDS:
            return _parse_by_kind(_KINDS[labels[at]], labels[:at], labels[at + 1 :], domain)
        if at and labels[at].startswith(b"_"):  # the label "service" may be left out (RFC 2782)
            return _parse_by_kind(Kind.SERVICE, labels[: at + 1], labels[at + 1 :], domain)
    if labels == [NAME_SERVER]:
        return Target(Kind.NAME_SERVER, domain)
    if labels in ([b"dc"], [b"peer"], [b"port"]):
        return Target(Kind.EMPTY, domain)
    return _parse_suffix(labels, Kind.EMPTY, domain)


def _parse_by_kind(kind: Kind, head: list[bytes], rest: list[bytes], domain: dns.name.Name) -> Target:
    place = _parse_suffix(rest, kind, domain)
    if place.kind is Kind.NOTHING:
        return place
    if not head:
        return replace(place, kind=Kind.EMPTY)
    where = place.datacenter, place.peer, place.port
    if kind is Kind.QUERY and head[1:] and head[0].startswith(b"_") and head[-1].startswith(b"_"):
        return Target(kind, domain, b".".join(head[:-1])[1:], b"", *where)  # RFC 2782
    if kind is Kind.INSTANCE:
        instance = b".".join(head[1:]) + b"/" + head[0]
        return Target(kind if head[1:] else Kind.EMPTY, domain, instance, b"", *where)
    if kind in (Kind.NODE, Kind.QUERY, Kind.VIRTUAL):
        return Target(kind, domain, b".".join(head), b"", *where)
    if kind is Kind.SERVICE and len(head) == 2 and all(label.startswith(b"_") for label in head):
        tag = head[1][1:]
        return Target(kind, domain, head[0][1:], b"" if tag == b"tcp" else tag, *where)
    if kind is not Kind.SERVICE and len(head) > 1:
        return Target(Kind.NOTHING, domain)
    return Target(kind, domain, head[-1], b".".join(head[:-1]), *where)


def _parse_suffix(labels: list[bytes], kind: Kind, domain: dns.name.Name) -> Target:
    """Parses the location: a bare datacenter, or pairs such as `dc1.dc` and `west.peer`."""
    if len(labels) == 1:
        return Target(kind, domain, datacenter=labels[0])
    pairs = dict(zip(labels[1::2], labels[::2], strict=False))
    port = pairs.get(b"port", b"")
    if port and kind not in (Kind.SERVICE, Kind.EMPTY):
        return Target(Kind.NOTHING, domain)
    has_known_keys = pairs.keys() <= {b"dc", b"ns", b"ap", b"peer", b"port"}
    is_valid = has_known_keys and all(pairs.get(part, DEFAULT) == DEFAULT for part in (b"ns", b"ap"))
    if len(labels) % 2 or len(pairs) * 2 != len(labels) or not is_valid:
        return Target(Kind.NOTHING, domain)
    return Target(kind, domain, datacenter=pairs.get(b"dc", b""), peer=pairs.get(b"peer", b""), port=port)
