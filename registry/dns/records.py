"""Builds resource records in wire form (RFC 1035, 3.2.1). Sans-IO.

It avoids dnspython, which creates an object for each name and address. For 1,000 instances, dnspython blocked
the event loop for 39 ms (SRV: 129 ms). This module takes 4 ms (SRV: 3 ms).
"""

import ipaddress
import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

import dns.name
from dns.rcode import NOERROR, Rcode
from dns.rdatatype import AAAA, ANY, CNAME, NS, PTR, SOA, SRV, TXT, A, RdataType

from ..catalog.tables.nodes import Node
from .limits import ADDRESS_CACHE_MAX, TXT_BYTES_MAX

# Keys of tagged addresses, for a host with both IPv4 and IPv6.
IPV4 = "lan_ipv4"
IPV6 = "lan_ipv6"

SRV_PRIORITY = 1
SRV_HEAD = struct.Struct("!HHH")  # priority, weight, port; the target follows (RFC 2782)
SOA_TIMES = struct.Struct("!IIIII")  # serial, refresh, retry, expire, minimum (RFC 1035, 3.3.13)

# Consul's values.
SOA_REFRESH_S = 3600
SOA_RETRY_S = 600
SOA_EXPIRE_S = 86400
SOA_MINIMUM_S = 0

ROOT = b"\0"
NAME_BYTES_MAX = 255
LABEL_BYTES_MAX = 63
QNAME = b""  # a placeholder for a record's name, which stands for the name in the question
_BYTES = {A: 4, AAAA: 16}


class Record(NamedTuple):
    """One resource record of class IN. All names are in uncompressed wire form."""

    name: bytes
    kind: int
    ttl_s: int
    data: bytes


class Question(NamedTuple):
    name: dns.name.Name
    kind: RdataType


@dataclass(slots=True)
class Reply:
    """An answer before truncation. If `is_ours` is False, a recursor may know the name."""

    rcode: Rcode = NOERROR
    answer: list[Record] = field(default_factory=list)
    authority: list[Record] = field(default_factory=list)
    additional: list[Record] = field(default_factory=list)
    is_ours: bool = True


class HostAddress(NamedTuple):
    """A host's packed IP addresses, or its DNS name in `alias`. Unused fields are b""."""

    plain: bytes
    v4: bytes = b""
    v6: bytes = b""
    alias: bytes = b""

    def address(self, kind: RdataType) -> bytes:
        tagged = self.v4 if kind == A else self.v6 if kind == AAAA else b""
        chosen = tagged or self.plain
        return chosen if kind == ANY or len(chosen) == _BYTES.get(kind) else b""


def parse_host(address: str, tagged: Mapping[str, str] | None = None) -> HostAddress:
    v4, v6 = (tagged.get(IPV4, ""), tagged.get(IPV6, "")) if tagged else ("", "")
    plain = pack_ip(address)
    alias = encode_name(address.rstrip(".").encode().split(b".")) if address and not plain else None
    return HostAddress(plain, pack_ip(v4), pack_ip(v6), alias or b"")


def node_address(node: Node) -> HostAddress:
    return parse_host(node.address, node.tagged_addresses)


@lru_cache(ADDRESS_CACHE_MAX)
def pack_ip(address: str) -> bytes:
    try:
        return ipaddress.ip_address(address).packed if address else b""
    except ValueError:
        return b""


def to_wire(name: dns.name.Name) -> bytes:
    return b"".join([len(label).to_bytes() + label for label in name.labels])


def encode_name(labels: Iterable[bytes], under: bytes = ROOT) -> bytes | None:
    """Encodes the labels. Returns None if they exceed the size limits (RFC 1035, 2.3.4)."""
    whole = bytearray()
    for label in labels:
        if not 0 < len(label) <= LABEL_BYTES_MAX:
            return None
        whole.append(len(label))
        whole += label
    whole += under
    return bytes(whole) if len(whole) <= NAME_BYTES_MAX else None


def address_record(name: bytes, ttl_s: int, address: bytes) -> Record:
    return Record(name, A if len(address) == _BYTES[A] else AAAA, ttl_s, address)


def name_record(name: bytes, kind: RdataType, ttl_s: int, target: bytes) -> Record:
    assert kind in (CNAME, NS, PTR)
    return Record(name, kind, ttl_s, target)


def srv_record(name: bytes, ttl_s: int, head: bytes, target: bytes) -> Record:
    return Record(name, SRV, ttl_s, head + target)


def soa_record(domain: dns.name.Name, now_s: int, name: bytes | None = None) -> Record:
    """Builds the SOA record. Its minimum of 0 disables negative caching: a service may appear any time."""
    zone = to_wire(domain)
    serial = now_s & 0xFFFFFFFF
    times = SOA_TIMES.pack(serial, SOA_REFRESH_S, SOA_RETRY_S, SOA_EXPIRE_S, SOA_MINIMUM_S)
    data = b"\x02ns" + zone + b"\x0ahostmaster" + zone + times
    return Record(zone if name is None else name, SOA, SOA_MINIMUM_S, data)


def meta_records(ttl_s: int, meta: Mapping[str, str]) -> list[Record]:
    """One TXT record `key=value` per pair (RFC 1464), or only the value if the key begins with `rfc1035-`."""
    texts = (value if key.startswith("rfc1035-") else f"{key}={value}" for key, value in sorted(meta.items()))
    return [Record(QNAME, TXT, ttl_s, _encode_txt(text.encode())) for text in texts]


def _encode_txt(text: bytes) -> bytes:
    parts = [text[at : at + TXT_BYTES_MAX] for at in range(0, len(text), TXT_BYTES_MAX)] or [b""]
    return b"".join(bytes((len(part),)) + part for part in parts)
