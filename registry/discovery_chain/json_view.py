"""The JSON of a chain, as Consul's clients read it."""

from weft.answers import Json, omit_empty
from weft.answers import config as answers
from weft.kernel.durations import format_duration

from ..config_entries.api_rules import to_client_json
from ..config_entries.routing import NEAREST_FIRST, Subset
from ..config_entries.schema import to_document
from .chain import Chain, Node, RouterNode, SplitterNode, Target


def chain_to_json(chain: Chain, trust_domain: str, *, connect_timeout_ms: int = 0) -> answers.Chain:
    """Returns the chain as Consul's JSON. A non-zero `connect_timeout_ms` overrides the resolvers' values."""
    override_ms = connect_timeout_ms
    return {
        "ServiceName": chain.service,
        "Namespace": "default",
        "Partition": "default",
        "Datacenter": chain.datacenter,
        "Default": chain.is_default,
        "Protocol": chain.protocol or "tcp",  # Consul's default; our sidecars detect the protocol instead
        "ServiceMeta": None,
        "StartNode": chain.start,
        "Nodes": {name: _node_json(node, override_ms) for name, node in sorted(chain.nodes.items())},
        "Targets": {
            name: _target_json(target, trust_domain, override_ms)
            for name, target in sorted(chain.targets.items())
        },
    }


def _node_json(node: Node, override_ms: int) -> answers.ChainNode:
    if isinstance(node, RouterNode):
        routes: list[answers.ChainRoute] = [
            {"Definition": to_document(choice.route) if choice.route else _CATCH_ALL, "NextNode": choice.next}
            for choice in node.choices
        ]
        return {"Type": "router", "Name": node.name, "Routes": routes}
    if isinstance(node, SplitterNode):
        splits: list[answers.ChainSplit] = [
            {
                "Definition": {"Weight": 0} | to_document(share.split),
                "Weight": share.split.weight,
                "NextNode": share.next,
            }
            for share in node.shares
        ]
        return {"Type": "splitter", "Name": node.name, "Splits": splits}
    resolver: answers.ChainResolver = {
        "Default": node.entry is None,
        "ConnectTimeout": _format_ms(override_ms or node.connect_timeout_ms),
        "Target": node.leg.id,
    }
    if node.entry and node.entry.request_timeout_ms:
        resolver["RequestTimeout"] = _format_ms(node.entry.request_timeout_ms)
    if node.failover:
        resolver["Failover"] = {"Targets": list(node.failover)}
        if node.nearest_first:
            resolver["Failover"]["Policy"] = {"Mode": NEAREST_FIRST}
    shown: answers.ChainNode = {"Type": "resolver", "Name": node.leg.id, "Resolver": resolver}
    if node.entry and node.entry.balancer:
        shown["LoadBalancer"] = to_client_json(to_document(node.entry.balancer))
    return shown


_CATCH_ALL: Json = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {}}


def _target_json(target: Target, trust_domain: str, override_ms: int) -> answers.ChainTarget:
    leg = target.leg
    entry = target.entry
    subset = entry.subsets.get(leg.subset) if entry else None
    if target.versions:
        subset = Subset(filter=target.versions.expression, only_passing=target.versions.only_passing)
    prefix = f"{leg.subset}." if leg.subset else ""
    sni = f"{prefix}{leg.service}.default.{leg.datacenter}.internal.{trust_domain}"
    if leg.peer:
        sni = f"{leg.service}.default.default.{leg.peer}.external.{trust_domain}"
    shown: answers.ChainTarget = {
        "ID": leg.id,
        "Service": leg.service,
        "ServiceSubset": leg.subset,
        "Namespace": "default",
        "Partition": "default",
        "Datacenter": leg.datacenter,
        "Peer": leg.peer,
        "MeshGateway": {},
        "Subset": to_document(subset) if subset else {},
        "ConnectTimeout": _format_ms(override_ms or target.connect_timeout_ms),
        "SNI": sni,
        "Name": sni,
    }
    return omit_empty(shown, "Peer")


def _format_ms(ms: int) -> str:
    return format_duration(ms / 1000)
