"""Converts the resource "terminating-gateway" to the snapshot's `EgressGateway`. Sans-IO."""

from collections.abc import Mapping
from dataclasses import replace

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.usable import ByKind

from ..config.gateways import EgressGateway, LinkedService, OutsideTls
from ..config.snapshot import Address, Egress, Snapshot
from .egress import EgressPolicy, parse_rule
from .inbound import parse_inbound
from .targets import parse_target


def parse_egress_gateway(kinds: ByKind, snapshot: Snapshot) -> EgressGateway:
    gateway = kinds["terminating-gateway"][""].terminating_gateway
    rules = tuple(map(parse_rule, gateway.allow_list.rules))
    allowed = EgressPolicy(Egress(Address(), rules, gateway.allow_list.default_allow))
    services = {
        service.sni: _parse_service(service, allowed, kinds["jwt-provider"]) for service in gateway.services
    }
    return EgressGateway(services)


def _parse_service(
    service: mesh_pb2.TerminatingGateway.Service,
    allowed: EgressPolicy,
    providers: Mapping[str, mesh_pb2.Resource],
) -> LinkedService:
    target = parse_target(service.target, mesh_pb2.Endpoints(endpoints=service.endpoints))
    addresses = (instance.address for instance in target.instances)
    forbidden = frozenset(
        address for address in addresses if allowed.admit(address.host.lower(), address.port) is None
    )
    tls = OutsideTls(
        service.tls.ca_file, service.tls.cert_file, service.tls.key_file, service.tls.server_name
    )
    return LinkedService(
        inbound=replace(parse_inbound(service.proxy, service.intentions, providers), port=target.port),
        target=replace(
            target,
            instances=tuple(instance for instance in target.instances if instance.address not in forbidden),
        ),
        forbidden=forbidden,
        tls=tls if service.HasField("tls") else None,
        authority=service.authority.encode(),
    )
