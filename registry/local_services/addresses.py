"""Where health checks may connect: decided about the address that is connected to, never about a name.

A definition comes from whoever may register a service; the agent that runs its checks must not become
that caller's way to cloud metadata services, which hand out the machine's own credentials (trap 28).
Loopback and private networks stay open to checks that were registered on this machine: that is where services
live. One that was registered over the network reaches the addresses of its own service and node, and no
loopback: there other programs listen, admin pages of sidecars among them, and its output would show them.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

from weft.kernel.cloud_metadata import effective_address, is_metadata

from ..catalog.state import State
from ..catalog.tables.checks import Check
from ..catalog.tables.nodes import NODES
from ..catalog.tables.services import SERVICES
from .errors import ForbiddenAddress


def check_address(text: str) -> None:
    """Raises ForbiddenAddress where `text`, an IP address without a port, must not be connected to."""
    address = effective_address(text)
    if is_metadata(address):
        raise ForbiddenAddress(
            f"{text} is a link-local or metadata address: health checks do not connect to it"
        )
    if address.is_multicast or address.is_unspecified:
        raise ForbiddenAddress(
            f"{text} is not the address of one machine: name the one that the service binds"
        )


@dataclass(frozen=True, slots=True)
class AddressPolicy:
    """Where one check may connect. `own` are the only addresses, where it is bound to some."""

    own: frozenset[IPv4Address | IPv6Address] | None = None

    def check(self, text: str) -> None:
        """Raises ForbiddenAddress where `text`, an IP address without a port, must not be connected to."""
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


def bound_to(addresses: Iterable[str]) -> AddressPolicy:
    """The reach of a check whose service and node have these IP addresses."""
    return AddressPolicy(frozenset(map(effective_address, addresses)))


def hosts_of(state: State, check: Check) -> frozenset[str]:
    """Addresses and names that the check's service and its node are registered with."""
    service, node = state[SERVICES].get((check.node, check.service_id)), state[NODES].get((check.node,))
    found = {node.address, *node.tagged_addresses.values()} if node else set()
    if service:
        found |= {service.address, *(it.address for it in service.tagged_addresses.values())}
    return frozenset(found - {""})
