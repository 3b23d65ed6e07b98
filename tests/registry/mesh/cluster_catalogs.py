"""Catalogs of several clusters with equal names. `sync` stands in for the peering stream."""

from dataclasses import replace
from typing import Any

from registry.catalog.cross_table.registrations import register
from registry.catalog.schema import new_draft
from registry.catalog.tables.imported_services import IMPORTED_SERVICES, ImportedService
from registry.catalog.tables.peer_gateways import PEER_GATEWAYS, PeerGateways
from registry.catalog.tables.peer_health import PEER_HEALTH, PeerHealth, put_health
from registry.catalog.tables.peer_trust import PEER_TRUST, PeerTrust
from registry.catalog.tables.peerings import PEERINGS, Peering
from registry.catalog.tables.services import MESH_GATEWAY, TaggedAddress, Upstream
from registry.mesh.compile import Features, ProxyCompiler, Settings
from registry.mesh.exports import export_gateways, export_service, exported_names
from registry.mesh.import_rules import validate_gateways, validate_import
from registry.mesh.view import build_view
from sidecar.config.snapshot import Snapshot
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.catalog import (
    CLUSTER,
    MemoryCatalog,
    check,
    node,
    proxy,
    root,
    service,
    set_roots,
    stamp,
)
from tests.support.control_plane.delta_subscribers import Followers
from tests.support.control_plane.proxy_world import KEY, add_instance, put, self_signed
from weft.pb.peering.v1.exports_pb2 import ExportedTrust
from weft.protocol.features import SIDECAR_FEATURES

ROOT = self_signed()
SETTINGS = Settings(default_allow=True)
UPSTREAMS = Upstream("orders", 9191), Upstream("orders", 9192, destination_peer="west")
SUBSETS = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}
HOME, WEST, NORTH = (f"orders.default.default.{it}" for it in ("dc1", "external.west", "external.north"))


class ClusterCatalog:
    """Has web, audit, and orders in two versions. Sidecars are compiled in east."""

    def __init__(self, name: str) -> None:
        self.name, self.world = name, MemoryCatalog.set_up()
        self.domain = CLUSTER.trust_domain if name == "east" else f"{name}.consul"
        self.world.do(set_roots(stamp(), [root(certificate_der=ROOT)], 0))
        self.world.state = self.world.state.replace(cluster=replace(CLUSTER, trust_domain=self.domain))
        self.world.register(service("web-1", "web"), proxy("web-1", "web", upstreams=UPSTREAMS))
        for number in (1, 2):
            add_instance(self.world, "orders", number, meta={"version": f"v{number}"})
        add_instance(self.world, "audit", 3)
        self.peering = Peering(name, trust_domain=self.domain, datacenter="dc1")
        self._compiler = ProxyCompiler(SETTINGS)
        self._followers: dict[Features, Followers] = {}

    def put(self, kind: str, name: str = "orders", **fields: Any) -> None:
        put(self.world, kind, name, **fields)

    def export(self, *names: str, to: str = "east") -> None:
        self.put(
            "exported-services",
            "default",
            Services=[{"Name": it, "Consumers": [{"Peer": to}]} for it in names],
        )

    def gateway(self, wan: str, status: str = "passing", name: str = "gateway") -> None:
        row = service(name, kind=MESH_GATEWAY, tagged_addresses={"wan": TaggedAddress(wan, 8444)})
        self.world.register(row, check(f"{name}-alive", name, status))

    def lose(self, other: ClusterCatalog) -> None:
        """The peering stream is cut."""
        self.write(PEER_HEALTH, PeerHealth(other.name))

    def write(self, table: Any, row: Any, *, delete: bool = False) -> None:
        draft = new_draft(self.world.state, self.world.state.index + 1, 1000)
        if table is PEER_HEALTH:
            put_health(draft, row)
        else:
            (draft.delete if delete else draft.put)(table, row)
        steps = draft.finish()
        try:
            while True:
                next(steps)
        except StopIteration as done:
            self.world.state = done.value

    def sync(self, other: ClusterCatalog, round_trip_ms: int = 0) -> None:
        state = other.world.state
        self.write(PEERINGS, replace(other.peering, round_trip_ms=round_trip_ms))
        self.write(PEER_TRUST, PeerTrust(other.name, ExportedTrust(roots_der=[ROOT]).SerializeToString()))
        self.write(PEER_HEALTH, PeerHealth(other.name, is_live=True))
        gateways = export_gateways(state).rows
        validate_gateways(gateways)
        self.write(PEER_GATEWAYS, PeerGateways(other.name, gateways.SerializeToString()))
        for name in exported_names(state, self.name).rows:
            said = export_service(state, self.name, name).rows
            validate_import(said, other.peering)
            self.write(IMPORTED_SERVICES, ImportedService(other.name, name, said.SerializeToString()))

    def sidecar(self, features: Features = SIDECAR_FEATURES) -> Snapshot:
        """Of web. Checks on the way that its deltas give what a whole compile does."""
        state = self.world.state
        if features not in self._followers:
            self._followers[features] = Followers(state, SETTINGS)
            self._followers[features].add(KEY, features)
        self._followers[features].check(state)
        (found,) = self._followers[features].held.values()
        snapshot = compile_snapshot(found, state.index)
        assert snapshot.problems == tuple(found["proxy"].proxy.left_out)
        return snapshot

    def trouble(self, upstream: str = "orders@west") -> str:
        found = build_view(self.world.state, self._compiler, "web")
        return "".join(it.trouble for it in found.peer_targets[upstream])


def joined() -> tuple[ClusterCatalog, ClusterCatalog]:
    """East, which imports orders from west."""
    east, west = ClusterCatalog("east"), ClusterCatalog("west")
    west.export("orders")
    east.sync(west)
    east.sidecar()
    return east, west


def shares(route: Any) -> dict[str, int]:
    return {it.target: it.weight for it in route.splits}


def route(prefix: str, **destination: Any) -> dict[str, Any]:
    return {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": destination}


class Gateway:
    """Checks at each look that nothing kept is stale, and that a change would have woken the gateway."""

    def __init__(self, site, service_id):
        self.site, self.key = site, f"dc1/n1/{service_id}"
        self.compiler, self.last = ProxyCompiler(Settings(False)), None

    def role(self):
        state = self.site.world.state
        found = self.compiler.resources(state, self.key)
        assert found == ProxyCompiler(Settings(False)).resources(state, self.key)
        if self.last and self.last[0] != found:
            assert any(state.index_of(key) > self.last[2] for key in self.last[1])
        self.last = found, self.compiler.watch_keys(state, self.key), state.index
        return compile_snapshot(found, state.index).role


def fall_sick(site, *numbers):
    for it in numbers:
        sick = check("sick", f"orders-{it}", "critical", f"orders{it}")
        site.world.do(register(stamp(), node(f"orders{it}", address=f"10.1.0.{it}"), [], [sick]))
