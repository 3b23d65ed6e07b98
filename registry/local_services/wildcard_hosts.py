"""Points a health check of `0.0.0.0:80`, `[::]:80` or `:80` at loopback, as Consul's dialler does. Sans-IO.

This applies only to the literal target. A name or a redirect that leads to such an address stays forbidden.
"""

import ipaddress
from functools import lru_cache
from urllib.parse import urlsplit

from weft.protocol.check_kinds import Target

from ..catalog.tables.checks import Check, CheckDefinition
from .errors import ForbiddenAddress

_IPV4 = "127.0.0.1"
_IPV6 = "[::1]"


def map_to_loopback(check: Check) -> tuple[CheckDefinition, ...]:
    """Returns the definitions to try in order, with loopback in place of a wildcard host. Raises
    ForbiddenAddress if a check with such a host was registered over the network."""
    definition = check.definition
    kind = definition.dialled
    if kind is None:
        return (definition,)
    before, host, after = _split_at_host(definition.target(kind), is_url=kind.target is Target.URL)
    hosts = loopback_hosts(host)
    if hosts and check.from_elsewhere:
        raise ForbiddenAddress(
            f"{host or 'an empty host'} means loopback: a check that was registered over the network "
            "connects only to its service and its node; register it on this machine, or name their address"
        )
    mapped = tuple(definition.with_targets({kind: before + loopback + after}) for loopback in hosts)
    return mapped or (definition,)


def _split_at_host(target: str, *, is_url: bool) -> tuple[str, str, str]:
    authority = urlsplit(target).netloc if is_url else target.partition("/")[0]
    start = (target.find("//") + 2 if is_url else 0) + authority.rfind("@") + 1
    place = authority.rpartition("@")[2]
    host = place[: place.find("]") + 1] if place.startswith("[") else place.partition(":")[0]
    return target[:start], host, target[start + len(host) :]


@lru_cache(256)  # called for each probe, and parsing an address is slow
def loopback_hosts(host: str) -> tuple[str, ...]:
    """The loopback hosts for a wildcard, else (). `[::]` also gets IPv4, in case the machine lacks IPv6."""
    try:
        address = ipaddress.ip_address(host.strip("[]") or "0.0.0.0")
    except ValueError:
        return ()
    if isinstance(address, ipaddress.IPv6Address):
        address = address.ipv4_mapped or address
    if not address.is_unspecified:
        return ()
    return (_IPV4,) if address.version == 4 else (_IPV6, _IPV4)
