"""Identifies an outside client, and builds the x-forwarded-* headers for the service. Sans-IO."""

from collections.abc import Container
from functools import lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from weft.proxy_rules.headers import FOR, FORWARDED, PROTO

from ..config.ingress import Networks
from ..h2.block import Field, Head
from .addresses import IpAddress, parse_ip

HOPS_MAX = 16  # only the last this many addresses in x-forwarded-for are read
SUBNET_BITS = 64  # an IPv6 client is identified by its /64, since it can use any address in it
ADDRESSES = frozenset((FOR, b"forwarded", b"x-real-ip"))  # these differ among the clients of one proxy


class Client(NamedTuple):
    key: str  # selects the client's rate-limit buckets
    fields: tuple[Field, ...]  # the forwarding headers to send in place of the request's own
    address: str = ""
    principal: str = ""  # from its certificate
    has_certificate: bool = False


def identify_client(
    head: Head, source: str, is_tls: bool, trusted: Networks, relayed: Container[bytes] = ()
) -> Client:
    """Identifies the client, skipping `trusted` proxies. `source` is the connection's remote address."""
    proto = (PROTO, b"https" if is_tls else b"http")
    address = _parse_address(source)
    if address is None:  # the connection has ended
        return Client("", (proto,))
    hop = address.text.encode()
    if not _in_networks(address, trusted):
        return Client(address.key, ((FOR, hop), proto), address.text)
    chain = b", ".join([*(value for name, value in head.fields if name == FOR and value), hop])
    for text in filter(bytes.strip, reversed(chain.split(b",")[-HOPS_MAX:])):  # RFC 9110 section 5.6.1.2
        earlier = _parse_address(_without_port(text.strip()[:64].decode("latin-1")))
        if earlier is None or not _in_networks(address, trusted):
            break
        address = earlier
    others = [
        field for field in head.fields if (field[0] in FORWARDED and field[0] != FOR) or field[0] in relayed
    ]
    return Client(address.key, ((FOR, chain), *others, *([] if head.value(PROTO) else [proto])), address.text)


def is_in_networks(source: str, networks: Networks) -> bool:
    address = _parse_address(source)
    return address is not None and _in_networks(address, networks)


def _without_port(hop: str) -> str:
    """Returns the address of an X-Forwarded-For entry without its port, if it has one.

    Azure's Application Gateway writes `address:port`, and AWS's balancer can write `[IPv6]:port`.
    """
    if hop.startswith("["):
        return hop[1:].partition("]")[0]
    host, _, port = hop.rpartition(":")
    # Without brackets, an IPv6 address has a port only where that cannot be its last group.
    has_port = port.isdigit() and (":" not in host or "." in host or len(port) > 4 or host.count(":") == 7)
    return host if host and has_port and not host.endswith(":") else hop


class _Address(NamedTuple):
    ip: IpAddress
    text: str
    key: str


@lru_cache(4096)
def _parse_address(text: str) -> _Address | None:
    try:
        ip = parse_ip(text.partition("%")[0])
    except ValueError:
        return None
    text = str(ip)
    return _Address(ip, text, text if ip.version == 4 else str(ip_network((ip, SUBNET_BITS), strict=False)))


def _in_networks(address: _Address, networks: Networks) -> bool:
    return any(address.ip in network for network in networks)
