"""Finds how a change alters the address allow-lists: of egress, and at the ports of ingress gateways."""

from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ...catalog.tables.config_entries import get_config
from ...config_entries.mesh_wide import Egress, EgressRule
from .finding import AccessFinding, Level, States

Network = IPv4Network | IPv6Network
# By IP version: the size of the largest blocks that one organisation holds, a /8 and a /16.
_ADDRESSES_MAX = {4: 1 << 24, 6: 1 << 112}
_PRIVATE = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))


class _Grant(NamedTuple):
    """One host of an egress rule."""

    host: str
    network: Network | None
    rule: EgressRule

    def covers(self, other: _Grant) -> bool:
        own = self.rule
        its = other.rule
        return _allows_all(own.ports, its.ports) and _allows_all(own.sources, its.sources)


_GrantsByHost = dict[Network | str, list[_Grant]]


def diff_egress(states: States) -> Iterator[AccessFinding | None]:
    old, new = (get_config(state, Egress.KIND, Egress.ONLY_NAME) for state in states)
    if not isinstance(old, Egress):
        return
    if old.default_allow:
        if isinstance(new, Egress) and not new.default_allow:
            yield AccessFinding(Level.STRICTER, "this ends egress to", "all hosts without a rule")
        return
    if not isinstance(new, Egress) or new.default_allow:
        yield AccessFinding(Level.WARNING, "this removes the egress allow-list for", "all services")
        return
    old_grants = yield from _grants_by_host(old)
    new_grants = yield from _grants_by_host(new)
    ended = yield from _uncovered((rule for rule in old.rules if rule not in new.rules), new_grants)
    added = yield from _uncovered((rule for rule in new.rules if rule not in old.rules), old_grants)
    for grant in ended:
        yield AccessFinding(Level.STRICTER, "this ends or narrows egress to", grant.host)
    vast = _vast_networks(grant.network for grant in added if grant.network)
    for grant in added:
        is_top_level_domain = grant.host.startswith("*.") and grant.host.count(".") == 1
        former = old_grants.get(grant.network or grant.host, ())
        if grant.network in vast or is_top_level_domain:
            yield AccessFinding(
                Level.WARNING, "this weakens the egress allow-list with a rule for", grant.host
            )
        elif any(_drops_limit(other.rule, grant.rule) for other in former):
            text = "this opens the egress allow-list to all ports or services for"
            yield AccessFinding(Level.WARNING, text, grant.host)
        else:
            yield AccessFinding(
                Level.OPENED, "this allows egress to", grant.host, opposite="this ends egress to"
            )


def _grants_by_host(entry: Egress) -> Steps[_GrantsByHost]:
    grants: _GrantsByHost = {}
    for rule in entry.rules:
        for grant in _grants(rule):
            grants.setdefault(grant.network or grant.host, []).append(grant)
        yield
    return grants


def _uncovered(rules: Iterable[EgressRule], others: _GrantsByHost) -> Steps[list[_Grant]]:
    """Returns each host of `rules` that no single grant in `others` allows for the same ports and sources."""
    found = []
    for candidate in (grant for rule in rules for grant in _grants(rule)):
        if not any(
            own.covers(candidate) for wider in _wider_hosts(candidate) for own in others.get(wider, ())
        ):
            found.append(candidate)
        yield
    return found


def _grants(rule: EgressRule) -> Iterator[_Grant]:
    for host in rule.hosts:
        try:
            yield _Grant(host, ip_network(host), rule)
        except ValueError:
            yield _Grant(host.lower(), None, rule)


def _wider_hosts(grant: _Grant) -> Iterator[Network | str]:
    """Yields the grant's host, and each CIDR block or wildcard name that includes it."""
    if network := grant.network:
        yield from (network.supernet(new_prefix=length) for length in range(network.prefixlen, -1, -1))
    else:
        labels = grant.host.split(".")
        yield from (grant.host, *(".".join(("*", *labels[at:])) for at in range(1, len(labels))))


def _allows_all(wide: Collection[object], narrow: Collection[object]) -> bool:
    """Whether the list `wide` allows everything that `narrow` does. An empty list allows everything."""
    return not wide or (bool(narrow) and set(narrow) <= set(wide))


def _drops_limit(old: EgressRule, new: EgressRule) -> bool:
    return bool((old.ports and not new.ports) or (old.sources and not new.sources))


def _is_within(network: Network, others: Iterable[Network]) -> bool:
    return any(network.network_address in other and network.prefixlen >= other.prefixlen for other in others)


def _vast_networks(networks: Iterable[Network]) -> set[Network]:
    """Returns the large public networks, if together they are too large to belong to known partners."""
    public = {network for network in networks if not _is_within(network, _PRIVATE)}
    vast: set[Network] = set()
    for version, limit in _ADDRESSES_MAX.items():
        own = [network for network in public if network.version == version]
        if sum(network.num_addresses for network in own) > limit:
            largest = max(network.num_addresses for network in own)
            vast.update(
                network for network in own if network.num_addresses >= largest / 256
            )  # skip the far smaller ones
    return vast


def diff_clients(old: pb.Ingress, new: pb.Ingress, gateway: str) -> Iterator[AccessFinding]:
    """Warns if a change widens a gateway's trusted proxies, or its allowed senders of the PROXY protocol."""
    if old.ports and _adds_vast_network(old.trusted_proxies, new.trusted_proxies):
        yield AccessFinding(Level.WARNING, "this lets any client send its own x-forwarded-for at", gateway)
    senders = {port.port: port.proxy_protocol_from for port in old.ports if port.proxy_protocol_from}
    for new_port in (port for port in new.ports if port.port in senders):
        if not new_port.proxy_protocol_from or _adds_vast_network(
            senders[new_port.port], new_port.proxy_protocol_from
        ):
            text = "this lets others than the load balancers connect to"
            yield AccessFinding(Level.WARNING, text, f"{gateway}:{new_port.port}")


def _adds_vast_network(old: Iterable[str], new: Iterable[str]) -> bool:
    known = list(map(ip_network, old))
    return bool(_vast_networks(network for network in map(ip_network, new) if not _is_within(network, known)))
