"""Finds the access controls ("guards") that a caller must pass to reach a service.

Intention checks and change plans use it. It compiles only the parts that each query needs.
"""

from functools import partial
from typing import NamedTuple

from weft.guards.ingress import IngressGuards
from weft.guards.kinds import Denial, Guards, intention_guards, port_guards
from weft.kernel.steps import Steps
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import SIDECAR_FEATURES
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.ports import ANY_PORT

from ..catalog.state import State, WatchKey
from ..catalog.tables.config_entries import get_config, watch_config_entry, watch_config_kind
from ..catalog.tables.intentions import WILDCARD, Intention
from ..catalog.tables.services import Proxy
from ..config_entries.service_defaults import ServiceDefaults
from ..discovery_chain.compile import compile_chain
from ..discovery_chain.validate import ROUTING
from ..intentions.match import decide
from .exports import consumers, export_watch_keys, sameness_groups
from .gateways.ingress import ingress_plan
from .guards import defaults_of
from .inbound import compile_rule, port_rules
from .memo import Memo
from .outbound import Caller, OutboundCompiler
from .peer_trust import trusted_peers
from .peer_ways import Way, ways_to_peers
from .ports import default_port_of, ports_of

DEFAULT_DENY = Denial("the default deny")
NOT_EXPORTED = Denial("the missing export")


def guards_between(state: State, caller: str, service: str, port: str, default_allow: bool) -> Guards:
    """Returns the conditions ("guards") that a call from `caller` must pass at the service's own proxy.

    They come from intentions, exports, JWT requirements and authorisers, and apply whichever route leads
    there. `*` stands for a service that no config entry names, and the port "" for a port that no entry
    names.
    """
    allowed, row = decide(state, caller, service, default_allow=default_allow)
    own: Guards = () if allowed else (DEFAULT_DENY,)
    if row:
        own = intention_guards(compile_rule(state, row, port), f"{row.source} => {row.destination}")
    peer = split_qualified(caller)[1]
    if peer and not any(peer in consumers(state).get(name, ()) for name in (service, WILDCARD)):
        own += (NOT_EXPORTED,)
    return tuple(dict.fromkeys((*own, *port_guards(port_rules(state, service, port)))))


def guarded_ports(state: State, service: str, row: Intention | None = None) -> set[str]:
    """Returns the names of the service's ports that may have access rules of their own, and "" for the rest.

    These are the ports in its service-defaults, and those in the permissions of the intention `row`.
    """
    named = {permission.port for permission in row.permissions} - {ANY_PORT} if row else set()
    return {"", *named, *(port.name for port in defaults_of(state, service).ports)}


def ways_of(state: State, service: str) -> list[Way]:
    """Returns the ways by which calls to `service` can get into peers."""
    lookup = partial(get_config, state)
    chain = compile_chain(service, state.datacenter, lookup, groups=sameness_groups(state))
    return ways_to_peers(chain, lookup)


def redirect_targets(state: State, service: str) -> list[str]:
    """Returns the services in peers to which `service` only redirects, as `name@peer`.

    Neither the default nor permissions protect those.
    """
    legs = (way.leg for way in ways_of(state, service) if not way.owner)
    return sorted({qualified(leg.service, leg.peer) for leg in legs})


def access_watch_keys(service: str) -> tuple[WatchKey, ...]:
    """Returns the watch keys for the service-defaults, routing entries and exports that this module reads.

    The caller must also watch the keys that the intention `check` returns.
    """
    return (
        watch_config_entry(ServiceDefaults.KIND, service),
        *map(watch_config_kind, ROUTING),
        *export_watch_keys(),
    )


class Gateway(NamedTuple):
    ingress: pb.Ingress
    guards: IngressGuards


def compile_gateway(state: State, kind: str, name: str) -> Steps[Gateway]:
    """Compiles an ingress gateway, which need not run."""
    plan = ingress_plan(state, kind, name)
    compiler = OutboundCompiler(Memo(), default_allow=True)
    peers = trusted_peers(state)
    resources: dict[str, pb.Resource] = {}
    all_fail_over = any(group.default_for_failover for group in sameness_groups(state))
    for upstream in plan.upstreams:
        yield
        service = upstream.destination
        if state.cluster and (
            all_fail_over
            or upstream.destination_peer
            or any(get_config(state, routing_kind, service) for routing_kind in ROUTING)
        ):
            caller = Caller(
                state,
                state.cluster,
                "",
                Proxy(name, upstreams=(upstream,)),
                peers,
                SIDECAR_FEATURES,
            )
            compiled = compiler.resources(caller).resources
            # A chain omits the fail-overs of a target that is itself only a fail-over.
            resources |= {
                key: resource
                for key, resource in compiled.items()
                if key not in resources or resource.target.failover
            }
        else:
            plain = pb.Upstream(default_port=default_port_of(ports_of(state, service)))
            resources[f"upstream/{upstream.name}"] = pb.Resource(upstream=plain)
    ingress = plan.resources["ingress"].ingress
    return Gateway(ingress, IngressGuards(ingress, resources))
