"""Finds the config entries behind each setting of a proxy, so that `weft explain` can show them."""

from collections.abc import Iterator

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.peers import qualified, split_qualified

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.experiments import running_experiments
from ..catalog.tables.services import Proxy
from ..config_entries.canary import ServiceCanary
from ..config_entries.inbound import ServiceFaults, ServiceRateLimits
from ..config_entries.routing import ServiceResolver, ServiceRouter
from ..config_entries.sameness import SamenessGroup
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from ..discovery_chain.chain import Chain, ResolverNode, RouterNode, SplitterNode, Target
from ..intentions.groups import display_name, expand_groups
from ..intentions.match import intentions_to
from ..intentions.precedence import precedence
from .inbound import PEER_DEFAULT, UNEXPORTED
from .linking import LinkedChain
from .routes import DEFAULT

Origins = dict[str, list[str]]


def outbound_origins(state: State, proxy: Proxy, chain: Chain) -> Origins:
    """Returns the config entries behind an upstream's routes, splits, targets and target settings.
    The keys are `route/<upstream>/<route>`, `split/<upstream>/<route>`, `target/<id>` and `use/<id>`."""
    origins: Origins = {}
    node = chain.nodes[chain.start]
    if isinstance(node, RouterNode):
        router = f"{ServiceRouter.KIND}/{chain.service}"
        for at, choice in enumerate(node.choices):
            name = DEFAULT if choice.route is None else f"{chain.service}/{at}"
            origin = f"{router} Routes[{at}]" if choice.route else f"{router}: none of its routes matches"
            origins[f"route/{chain.service}/{name}"] = [origin]
            origins[f"split/{chain.service}/{name}"] = list(_splitter_origins(chain, choice.next))
    else:
        origins[f"route/{chain.service}/{DEFAULT}"] = [f"there is no {ServiceRouter.KIND}/{chain.service}"]
        origins[f"split/{chain.service}/{DEFAULT}"] = list(_splitter_origins(chain, chain.start))
    redirects = [
        f"{kind}/{name} Redirect"
        for kind, name in sorted(chain.reads)
        if isinstance(entry := get_config(state, kind, name), ServiceResolver) and entry.redirect
    ]
    for target_id, target in chain.targets.items():
        origins[f"target/{target_id}"] = [*redirects, *_resolver_origins(chain, target)]
        sources = _setting_origins(state, proxy, chain.service, target)
        origins[f"use/{target_id}"] = list(dict.fromkeys(sources))
    return origins


def add_imported_origins(
    origins: Origins, state: State, proxy: Proxy, upstream: str, linked: LinkedChain
) -> None:
    """Adds to `origins` where each route and target imported from a peer is defined, for `weft explain`.

    The texts name the peer, because we lack its config entries.
    """
    for route in linked.routes:
        router, _, position = route.name.partition("/")
        service, peer = split_qualified(router)
        if peer:
            origins[f"route/{upstream}/{route.name}"] = [
                f"{ServiceRouter.KIND}/{service} Routes[{position}] of {peer}"
            ]
    for key, (target, export) in linked.peer_targets.items():
        origins[f"use/{key}"] = list(dict.fromkeys(_setting_origins(state, proxy, upstream, target)))
        if export:
            sources = [*origins.get(f"target/{key}", ()), f"exported by {target.leg.peer}"]
            origins[f"target/{key}"] = list(dict.fromkeys(sources))


def _splitter_origins(chain: Chain, start: str) -> Iterator[str]:
    """Yields `service-splitter/<name>` once for each splitter reachable from the chain's node `start`."""
    waiting = [start]
    seen = set[str]()
    while waiting:
        node = chain.nodes[name := waiting.pop()]
        if isinstance(node, SplitterNode) and name not in seen:
            seen.add(name)
            yield f"{node.kind}/{node.name.partition('.')[0].replace('%2E', '.')}"
            waiting += (share.next for share in reversed(node.shares))


def _resolver_origins(chain: Chain, target: Target) -> Iterator[str]:
    entry = target.entry
    leg = target.leg
    node = chain.nodes.get(f"resolver:{leg.id}")
    if isinstance(node, ResolverNode) and node.group:
        yield f"{SamenessGroup.KIND}/{node.group}"
    if target.side:
        yield f"{ServiceCanary.KIND}/{leg.service}"
    if entry is None:
        return
    where = f"{entry.kind}/{entry.name}"
    if leg.subset in entry.subsets:
        yield f"{where} Subsets[{leg.subset}]"
    if entry.balancer:
        yield f"{where} LoadBalancer"
    if isinstance(node, ResolverNode) and node.failover and entry.failover:
        yield f"{where} Failover"


def _setting_origins(state: State, proxy: Proxy, upstream: str, target: Target) -> Iterator[str]:
    """Yields the sources of a target's settings, in the order in which `settings` merges them."""
    if get_config(state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME):
        yield f"{ProxyDefaults.KIND}/{ProxyDefaults.ONLY_NAME}"
    own = get_config(state, ServiceDefaults.KIND, proxy.destination_service)
    upstreams = own.upstreams if isinstance(own, ServiceDefaults) else None
    where = f"{ServiceDefaults.KIND}/{proxy.destination_service} UpstreamConfig"
    if upstreams and upstreams.defaults:
        yield f"{where}.Defaults"
    for service in (upstream, qualified(target.leg.service, target.leg.peer)):
        if upstreams and any(
            qualified(override.name, override.peer) == service for override in upstreams.overrides
        ):
            yield f"{where}.Overrides[{service}]"
        if any(row.destination == service and row.config_json not in (b"", b"{}") for row in proxy.upstreams):
            yield f"registration of {proxy.destination_service}: Upstreams[{service}].Config"


def denial_origins(intentions: pb.Intentions, service: str) -> Origins:
    origins: Origins = {}
    for rule in intentions.rules:
        word, peer = split_qualified(rule.id)
        if word == PEER_DEFAULT:
            origins[f"intention/{rule.id}"] = [f"no intention names this service of {peer}; create one"]
        elif word == UNEXPORTED:
            origins[f"intention/{rule.id}"] = [
                f"exported-services does not list {service} for {peer}; add it"
            ]
    return origins


def inbound_origins(state: State, service: str) -> Origins:
    """Returns where each of a service's intentions, rate limits and faults is defined.
    The keys are `intention/<name>`, `limit/<name>` and `fault/<name>`. So is `intention/<id>`."""
    origins: Origins = {}
    rows = intentions_to(state, service)
    stored = {row.id for row in rows}
    for _, row in expand_groups(state, rows):
        origin = f"intention {row.source} => {row.destination}, precedence {precedence(row)}"
        origins[f"intention/{row.id}"] = [origin if row.id in stored else f"{origin}: {row.description}"]
        origins[f"intention/{display_name(row)}"] = origins[f"intention/{row.id}"]
    own = get_config(state, ServiceDefaults.KIND, service)
    level = own.rate_limits.instance_level if isinstance(own, ServiceDefaults) and own.rate_limits else None
    if level:
        where = f"{ServiceDefaults.KIND}/{service} RateLimits.InstanceLevel"
        origins["limit/instance"] = [where]
        origins |= {f"limit/instance/{at}": [f"{where}.Routes[{at}]"] for at, _ in enumerate(level.routes)}
    limits = get_config(state, ServiceRateLimits.KIND, service)
    faults = get_config(state, ServiceFaults.KIND, service)
    if isinstance(limits, ServiceRateLimits):
        origins |= {f"limit/{limit.name}": [f"{limits.kind}/{service} Limits"] for limit in limits.limits}
    if isinstance(faults, ServiceFaults):
        origins |= {f"fault/{fault.name}": [f"{faults.kind}/{service} Faults"] for fault in faults.faults}
    origins |= {
        f"fault/{experiment.name}": [f"experiment {experiment.name}"]
        for experiment in running_experiments(state, service)
    }
    return origins
