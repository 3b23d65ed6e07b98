"""Maps a client's address to the key of the per-source limits. Sans-IO."""

import ipaddress
from functools import lru_cache


@lru_cache(4096)
def rate_limit_key(address: str) -> str:
    """Returns the IPv4 address, or the IPv6 /64 network, because one machine may own a whole /64."""
    try:
        ip = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:  # clients of a Unix socket have no address, and count as one source
        return ""
    if isinstance(ip, ipaddress.IPv6Address):
        return str(ip.ipv4_mapped) if ip.ipv4_mapped else ip.packed[:8].hex()
    return str(ip)
