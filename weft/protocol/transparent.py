"""Constants of the transparent proxy that the registry, the sidecar and the redirect rules share. Sans-IO."""

import re
from ipaddress import IPv4Address, IPv4Network

TRANSPARENT = "transparent"
"""A value of `Proxy.Mode` and of `Hello.features`."""

VIRTUAL_RANGE = IPv4Network("240.0.0.0/4")
"""Consul's range for virtual addresses: class E, which no network routes (RFC 1112, 4)."""

LISTENER_HOST = "127.0.0.1"  # where the kernel sends the redirected connections of local processes
LISTENER_PORT = 15001  # Consul's and Istio's default
ADDRESSES_MAX = 64  # the most real (not virtual) addresses that one proxy redirects; each may add an upstream

_EXEMPT_PORTS = {22: "SSH", 53: "DNS"}


def parse_real_address(text: str) -> tuple[str, int]:
    """Parses the `IP:PORT` of a real (not virtual) address whose connections are redirected to a sidecar.

    Raises ValueError if the address is malformed or must not be redirected.
    """
    host, _, digits = text.partition(":")
    try:
        ip = IPv4Address(host)
    except ValueError:
        raise ValueError("write an IPv4 address and a port, such as 10.0.0.7:5432") from None
    if not re.fullmatch("[1-9][0-9]{0,4}", digits) or int(digits) > 65535:
        raise ValueError("give a port from 1 to 65535 after the address")
    if spared := _EXEMPT_PORTS.get(int(digits)):
        raise ValueError(f"{spared} is never redirected; call the service by its virtual name")
    if ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_unspecified or ip in VIRTUAL_RANGE:
        raise ValueError("give a host's address, not a loopback, link-local, multicast or virtual one")
    return host, int(digits)
