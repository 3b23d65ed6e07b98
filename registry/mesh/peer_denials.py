"""Applies our intentions to the routes ("ways") from a caller into peer clusters, for its proxy to enforce.

A caller that is denied does not get the way. One that has permissions gets it with a `PeerCheck`, if its
proxy can apply that, and otherwise does not get it either.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.headers import CALLER

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.intentions import Intention
from ..discovery_chain.chain import Chain
from ..intentions.match import decide
from .inbound import normalization_of, rule_at_port
from .peer_ways import MIRROR, Way, ways_to_peers
from .ports import default_port_of, ports_of, protocol_of


class Barred(NamedTuple):
    """A way that the caller does not get. Unless it `is_denied`, the intentions allow some of its calls."""

    way: Way
    reason: str
    is_denied: bool


class Checked(NamedTuple):
    way: Way
    port: str
    encoded: bytes  # a PeerCheck without its targets


class PeerAccess(NamedTuple):
    barred: tuple[Barred, ...] = ()
    checked: tuple[Checked, ...] = ()


UNRESTRICTED = PeerAccess()


def peer_access(
    state: State, caller: str, chain: Chain, ports: Sequence[str], *, default_allow: bool, can_check: bool
) -> PeerAccess:
    """Judges the chain's ways for the service `caller`. `ports` are those to which its routes lead."""
    barred = list[Barred]()
    checked = list[Checked]()
    for way, port in product(ways_to_peers(chain, partial(get_config, state)), ports):
        rules = dict(_rules_on(state, caller, way, port, default_allow))
        denying = [rule for rule in rules.values() if _denies_all(rule)]
        rule = rules.get(way.owner)
        if denying:
            barred.append(Barred(way, f"{_name_of(denying[0])} denies {caller}", is_denied=True))
        elif rule and rule.permissions:
            if obstacle := _obstacle(way, rule, can_check):
                reason = f"{_name_of(rule)} has permissions, and {obstacle}"
                barred.append(Barred(way, reason, is_denied=False))
            else:
                message = pb.PeerCheck(rule=rule, normalization=normalization_of(state, way.owner))
                checked.append(Checked(way, port, message.SerializeToString(deterministic=True)))
    return PeerAccess(tuple(barred), tuple(checked))


def _rules_on(
    state: State, caller: str, way: Way, port: str, default_allow: bool
) -> Iterator[tuple[str, pb.Intentions.Rule]]:
    for name in sorted(way.names):
        allowed, row = decide(state, caller, name, default_allow=default_allow)
        if row:
            yield name, _rule_of(state, row, name, port)
        elif name == way.owner:
            yield name, pb.Intentions.Rule(allow=allowed)


def _rule_of(state: State, row: Intention, service: str, port: str) -> pb.Intentions.Rule:
    ports = ports_of(state, service)
    is_grpc = protocol_of(state, service, port, ports) == "grpc"
    port = port or default_port_of(ports)
    if not port and not ports:  # no instance tells the default port's name, so it may be one that is allowed
        port = next((own.port for own in row.permissions if own.action == "allow"), "")
    rule = rule_at_port(state, row, port, [port, *(own.name for own in ports)], is_grpc=is_grpc)
    rule.ClearField("jwt")  # a JWT for all of a service's requests is for the called side to verify
    return rule


def _denies_all(rule: pb.Intentions.Rule) -> bool:
    return (
        not any(permission.allow for permission in rule.permissions) if rule.permissions else not rule.allow
    )


def _name_of(rule: pb.Intentions.Rule) -> str:
    return f"the intention {rule.name} of this cluster" if rule.name else "the default of this cluster"


def _obstacle(way: Way, rule: pb.Intentions.Rule, can_check: bool) -> str:
    """Returns why the caller's proxy cannot apply the rule's permissions on this way, or ""."""
    if way.by == MIRROR:
        return "no proxy checks those for a mirror"
    for permission in rule.permissions:
        headers = {header.name.encode() for header in permission.match.headers}
        if permission.HasField("jwt") or CALLER in headers:
            return "only the called sidecar can check a JWT or a certificate"
    return "" if can_check else "only a sidecar of Weft 0.7.0 or later checks those for a peer"
