"""Which destinations outside the mesh an application may reach. Sans-IO."""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_network

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.values import PORT_MAX

from ..config.snapshot import Address, Egress, EgressRule
from .addresses import IpAddress, parse_ip

DEFAULT_RULE = "default"  # the rule name for a destination that is allowed by default


def parse_egress(egress: mesh_pb2.Egress) -> Egress | None:
    """Converts the egress resource. Returns None if it configures no port for the forward proxy."""
    if not egress.bind_port:
        return None
    rules = tuple(map(parse_rule, egress.rules))
    return Egress(Address(egress.bind_address, egress.bind_port), rules, egress.default_allow)


def parse_rule(rule: mesh_pb2.Egress.Rule) -> EgressRule:
    return EgressRule(rule.name, rule.host.lower(), frozenset(rule.ports))


@dataclass(frozen=True, slots=True)
class AllowedDestination:
    """Names the egress rule that allows a destination. With `by_name`, the TLS SNI must be allowed too."""

    rule: str
    by_name: bool


class EgressPolicy:
    """The egress allow-list. Matches host names by name and IP addresses by CIDR, without DNS look-ups."""

    def __init__(self, egress: Egress | None) -> None:
        egress = egress or Egress(Address())
        self._default = egress.default_allow
        self._names: list[EgressRule] = []
        self._networks: list[tuple[IPv4Network | IPv6Network, EgressRule]] = []
        for rule in egress.rules:
            network = _parse_cidr(rule.host)
            if network is None:
                self._names.append(rule)
            else:
                self._networks.append((network, rule))

    def admit(self, host: str, port: int) -> AllowedDestination | None:
        """Returns the egress rule that allows the destination, or None if it is forbidden."""
        address = _parse_ip(host)
        rules = self._rules_for_host(host) if address is None else self._rules_for_ip(address)
        for rule in rules:
            if not rule.ports or port in rule.ports:
                return AllowedDestination(rule.name, by_name=address is None and not self._default)
        return AllowedDestination(DEFAULT_RULE, by_name=False) if self._default else None

    def _rules_for_host(self, host: str) -> Iterator[EgressRule]:
        for rule in self._names:
            if host == rule.host or (rule.host[:2] == "*." and host.endswith(rule.host[1:])):
                yield rule

    def _rules_for_ip(self, address: IpAddress) -> Iterator[EgressRule]:
        for network, rule in self._networks:
            if address in network:
                yield rule


def parse_destination(authority: bytes, default_port: int = 0) -> Address | None:
    """Parses an authority into a normalised host and a port. Returns None if it is malformed."""
    host, colon, port = authority.decode("latin-1").rpartition(":")
    if not colon or port.endswith("]"):
        host, port = authority.decode("latin-1"), str(default_port)
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) <= PORT_MAX):
        return None
    host = host.lower().removesuffix(".")
    if host[:1] == "[":
        host = host[1:].removesuffix("]")
        if _parse_ip(host) is None:
            return None
    address = _parse_ip(host)
    return Address(str(address) if address else host, int(port)) if host and host.isascii() else None


def _parse_ip(host: str) -> IpAddress | None:
    try:
        return parse_ip(host)
    except ValueError:
        return None


def _parse_cidr(host: str) -> IPv4Network | IPv6Network | None:
    try:
        return ip_network(host)
    except ValueError:
        return None
