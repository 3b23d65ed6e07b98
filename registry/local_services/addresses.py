"""Limits where health checks may connect. The rules apply to the resolved address, never to a name.

No check may reach a cloud metadata service, because that would give the machine's credentials to anybody who
can register a service. A check that was registered on this machine may reach loopback and private networks. A
check that was registered over the network may reach only its own service and node, and never loopback. Its
output would otherwise expose local programs, such as a sidecar's admin pages.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address

from weft.kernel.cloud_metadata import effective_address, is_metadata

from ..catalog.rules import host_in
from ..catalog.state import State
from ..catalog.tables.checks import Check
from ..catalog.tables.nodes import NODES
from ..catalog.tables.services import SERVICES
from .errors import ForbiddenAddress


@lru_cache(256)  # called for each probe, and parsing an address is slow
def check_address(text: str) -> None:
    """Raises ForbiddenAddress if no check may connect to this IP address."""
    address = effective_address(text)
    if is_metadata(address):
        raise ForbiddenAddress(
            f"{text} is a link-local or metadata address: health checks do not connect to it"
        )
    if address.is_multicast or address.is_unspecified:
        raise ForbiddenAddress(f"{text} is a multicast or wildcard address; use the service's own")


@dataclass(frozen=True, slots=True)
class AddressPolicy:
    """The addresses that a health check may connect to. If `own` is set, only those are allowed."""

    own: frozenset[IPv4Address | IPv6Address] | None = None

    def check(self, text: str) -> None:
        """Raises ForbiddenAddress if this check may not connect to the IP address."""
        check_address(text)
        if self.own is None:
            return
        address = effective_address(text)
        if address.is_loopback or address not in self.own:
            what = "loopback" if address.is_loopback else "no address of the service or its node"
            raise ForbiddenAddress(
                f"{text} is {what}: a check that was registered over the network connects to their addresses "
                "alone; register it on this machine, or give the service that Address"
            )


ANYWHERE = AddressPolicy()


def restrict_to(addresses: Iterable[str]) -> AddressPolicy:
    return AddressPolicy(frozenset(map(effective_address, addresses)))


def registered_hosts(state: State, check: Check) -> frozenset[str]:
    service = state[SERVICES].get((check.node, check.service_id))
    node = state[NODES].get((check.node,))
    hosts = {node.address, *node.tagged_addresses.values()} if node else set()
    if service:
        hosts |= {
            service.address,
            *(tagged_address.address for tagged_address in service.tagged_addresses.values()),
        }
    return frozenset(map(host_in, hosts)) - {""}
