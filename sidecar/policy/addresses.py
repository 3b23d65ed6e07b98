"""Reads an IP address, so that both spellings of an IPv4 address get the same decision. Sans-IO."""

from ipaddress import IPv4Address, IPv6Address, ip_address

IpAddress = IPv4Address | IPv6Address


def parse_ip(text: str) -> IpAddress:
    """Reads `::ffff:192.0.2.1` as `192.0.2.1`. Raises ValueError."""
    address = ip_address(text)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
