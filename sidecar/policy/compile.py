"""Converts the registry's resources into the frozen snapshot that the switch reads. Sans-IO.

`weft.proxy_rules` replaces the unusable parts first, so this package converts without checks. A number that
is 0 on the wire was not set (proto3), and takes its default.
"""

from collections.abc import Callable
from dataclasses import replace

from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.transparent import LISTENER_HOST
from weft.proxy_rules.repair_outbound import Resources
from weft.proxy_rules.usable import NOTHING, ByKind, group_by_kind, validate_config

from ..config.catalog_addresses import NO_ADDRESSES, parse_addresses
from ..config.snapshot import KEEP_ALIVE_TIMEOUT_S, Address, Role, Snapshot, TelemetryPolicy
from ..config.traffic import PeerDomain
from ..h2.settings import HEADER_LIST_BYTES_MAX
from .egress import parse_egress
from .egress_gateway import parse_egress_gateway
from .inbound import parse_inbound
from .ingress import parse_ingress
from .mesh_gateway import parse_mesh_gateway
from .targets import parse_locality, parse_target
from .upstreams import parse_upstream

# Maps each kind of resource that makes a proxy a gateway to the function that builds the gateway's Role.
COMPILERS: dict[str, Callable[[ByKind, Snapshot], Role]] = {
    "terminating-gateway": parse_egress_gateway,
    "ingress": parse_ingress,
    "mesh-gateway": parse_mesh_gateway,
}


def compile_snapshot(resources: Resources, index: int, last: Snapshot | None = None) -> Snapshot:
    """Builds a Snapshot. If a resource is unchanged or invalid, uses its version in the snapshot `last`.
    Raises InvalidResource only if the proxy's identity, roots or revocations have no valid version."""
    before = last.source if last else NOTHING
    source, problems = validate_config(resources, before)
    kinds = group_by_kind(source)
    proxy = source["proxy"].proxy
    bundles = {name: resource.bundle for name, resource in kinds["bundle"].items()}

    def is_same(*names: str) -> bool:
        return all(source[name] == before.get(name) for name in names)

    snapshot = Snapshot(
        index=index,
        identity=SpiffeId.parse(proxy.spiffe_id),
        instance_key=proxy.instance_key,
        inbound=parse_inbound(proxy, source["intentions"].intentions, kinds["jwt-provider"]),
        upstreams={
            name: last.upstreams[name]
            if last and is_same(resource.name)
            else parse_upstream(name, resource.upstream)
            for name, resource in kinds["upstream"].items()
        },
        targets={
            name: last.targets[name]
            if last and is_same(resource.name, f"endpoints/{name}")
            else parse_target(resource.target, kinds["endpoints"][name].endpoints)
            for name, resource in kinds["target"].items()
        },
        bundles={domain: tuple(bundle.roots_der) for domain, bundle in bundles.items()},
        peers={
            domain: PeerDomain(bundle.peer or domain, bundle.leaf_age_max_s)
            for domain, bundle in bundles.items()
            if domain != proxy.trust_domain
        },
        revoked=last.revoked if last and is_same("revocations") else _revoked_serials(source["revocations"]),
        telemetry=_parse_telemetry(proxy.telemetry),
        signing_key_id=bundles[proxy.trust_domain].signing_key_id,
        locality=parse_locality(proxy.locality),
        header_list_max=proxy.max_request_headers_kb * 1024 or HEADER_LIST_BYTES_MAX,
        keep_alive_timeout_s=proxy.keep_alive_timeout_ms / 1000 or KEEP_ALIVE_TIMEOUT_S,
        held_bytes_max=proxy.max_buffered_mb << 20,
        source=source,
        problems=problems,
        egress=parse_egress(source["egress"].egress) if "egress" in source else None,
        transparent=Address(LISTENER_HOST, proxy.transparent_port) if proxy.transparent_port else None,
        draining=proxy.draining,
        addresses=parse_addresses(kinds["addresses"], last.addresses if last else NO_ADDRESSES),
    )
    return _with_role(snapshot, kinds)


def _with_role(snapshot: Snapshot, kinds: ByKind) -> Snapshot:
    role = next((kind for kind in COMPILERS if kinds[kind]), None)
    return replace(snapshot, role=COMPILERS[role](kinds, snapshot)) if role else snapshot


def _revoked_serials(resource: mesh_pb2.Resource) -> frozenset[tuple[str, int]]:
    return frozenset(
        (leaf.trust_domain, int.from_bytes(leaf.serial, "big")) for leaf in resource.revocations.leaves
    )


def _parse_telemetry(message: mesh_pb2.Telemetry) -> TelemetryPolicy:
    return TelemetryPolicy(
        method_metrics=message.method_metrics,
        trace_ppm=message.trace_ppm,
        otlp_endpoint=message.otlp_endpoint,
        access_log_ppm=message.access_log_ppm,
        access_log_errors=message.access_log_errors,
        access_log_grpc_message=message.access_log_grpc_message,
        access_log_path=message.access_log_path,
    )
