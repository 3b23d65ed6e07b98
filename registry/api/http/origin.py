"""Where a request comes from: this machine, or another one. What was asked for here may use loopback."""

import ipaddress
from collections.abc import Mapping
from functools import lru_cache

from multidict import MultiMapping

PASSED_ON_FOR = "X-Forwarded-For"
PLAIN = "X-Weft-Plain-Http"
"""Marks a request that came by `--plain-http-address`."""
_OF_PROXIES = ("Forwarded", "X-Forwarded-Client-Cert")
"""What else proxies say; where they do, a request that comes by loopback may be anybody's."""


def is_from_here(peer: str, headers: MultiMapping[str]) -> bool:
    """Whether a program of this machine asks, by loopback. `peer` is where the connection comes from. What a
    proxy or an agent passes on counts by where it came from first: headers only take trust away."""
    named = ",".join(headers.getall(PASSED_ON_FOR, ()))
    hops = [peer, *(it.strip() for it in named.split(",") if it.strip())]
    return all(map(is_loopback, hops)) and not any(name in headers for name in _OF_PROXIES)


def is_plain(headers: Mapping[str, str]) -> bool:
    """Whether a request came without TLS from another machine, to this process or to an agent."""
    return PLAIN in headers


def passed_on(peer: str, headers: MultiMapping[str]) -> str:
    """The value of `X-Forwarded-For` with which a request goes on."""
    return ", ".join([*headers.getall(PASSED_ON_FOR, ()), peer or "unknown"])


@lru_cache(256)  # each request asks, and parsing an address is slow
def is_loopback(text: str) -> bool:
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return False
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return (mapped or address).is_loopback
