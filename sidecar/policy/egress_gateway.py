"""Sans-IO. Converts the resource "terminating-gateway" to the snapshot's `EgressGateway`."""

from collections.abc import Mapping
from dataclasses import replace

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.usable import ByKind

from ..config.gateways import EgressGateway, LinkedService, OutsideTls
from ..config.snapshot import Address, Egress, Snapshot
from .egress import EgressPolicy, rule_of
from .inbound import inbound_of
from .targets import target_of


def egress_gateway_of(found: ByKind, snapshot: Snapshot) -> EgressGateway:
    said = found["terminating-gateway"][""].terminating_gateway
    rules = tuple(map(rule_of, said.allow_list.rules))
    allowed = EgressPolicy(Egress(Address(), rules, said.allow_list.default_allow))
    return EgressGateway({it.sni: _linked(it, allowed, found["jwt-provider"]) for it in said.services})


def _linked(
    said: mesh_pb2.TerminatingGateway.Service,
    allowed: EgressPolicy,
    providers: Mapping[str, mesh_pb2.Resource],
) -> LinkedService:
    target = target_of(said.target, mesh_pb2.Endpoints(endpoints=said.endpoints))
    addresses = (it.address for it in target.instances)
    forbidden = frozenset(it for it in addresses if allowed.admit(it.host.lower(), it.port) is None)
    tls = OutsideTls(said.tls.ca_file, said.tls.cert_file, said.tls.key_file, said.tls.server_name)
    return LinkedService(
        inbound=inbound_of(said.proxy, said.intentions, providers),
        target=replace(target, instances=tuple(it for it in target.instances if it.address not in forbidden)),
        forbidden=forbidden,
        tls=tls if said.HasField("tls") else None,
        authority=said.authority.encode(),
    )
