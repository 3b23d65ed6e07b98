"""The addresses at which clouds hand out a machine's credentials. Checks and fetches avoid them. Sans-IO."""

import ipaddress
from ipaddress import IPv4Address, IPv6Address

_METADATA = frozenset(
    ipaddress.ip_address(text)
    for text in (
        "169.254.169.254",  # AWS, GCP, Azure, DigitalOcean, OpenStack (also link-local)
        "fd00:ec2::254",  # AWS, IPv6
        "fd20:ce::254",  # GCP, IPv6-only machines
        "100.100.100.200",  # Alibaba Cloud
        "168.63.129.16",  # Azure WireServer
        "192.0.0.192",  # Oracle Cloud, older images
    )
)
METADATA_NAMES = frozenset(  # a proxy in the cloud resolves these, even if this machine does not
    ("metadata", "metadata.google.internal", "metadata.goog", "instance-data", "instance-data.ec2.internal")
)
_NAT64 = ipaddress.ip_network("64:ff9b::/96")  # RFC 6052: an IPv4 address in the last 32 bits
_SIX_TO_FOUR = ipaddress.ip_network("2002::/16")  # RFC 3056


def is_metadata(address: IPv4Address | IPv6Address) -> bool:
    """Whether the address is a cloud metadata service or link-local. Apply `effective_address` first."""
    return address in _METADATA or address.is_link_local


def effective_address(text: str) -> IPv4Address | IPv6Address:
    """Parses an address, and unwraps an IPv4 address that is embedded in IPv6."""
    address = ipaddress.ip_address(text.partition("%")[0])
    if not isinstance(address, IPv6Address):
        return address
    if address in _NAT64:
        return IPv4Address(int(address) & 0xFFFFFFFF)
    if address in _SIX_TO_FOUR:
        return IPv4Address(int(address) >> 80 & 0xFFFFFFFF)
    return address.ipv4_mapped or address
