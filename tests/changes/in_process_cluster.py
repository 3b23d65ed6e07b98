"""A registry and its proxies in this process, on the virtual clock.

The registry, the proxies, the sockets and TLS are real. This file stands in for the gRPC streams to the
proxies and to a peer, which would need the real clock.
"""

import random
import time
from dataclasses import dataclass
from datetime import timedelta
from uuid import uuid4

from registry.catalog.cross_table.peerings import peering_command
from registry.catalog.tables.imported_services import IMPORTED_SERVICES
from registry.catalog.tables.peer_links import PEER_LINKS
from registry.measurements.gauges import build_sample
from registry.measurements.reporter import Reporter
from registry.mesh.compile import ProxyCompiler, Settings
from registry.mesh.exports import export_service, exported_names
from sidecar.control_plane.identity import tls_contexts
from sidecar.control_plane.measurements import LoadMeter
from sidecar.gateways.roles import engine_for
from sidecar.policy.compile import compile_snapshot
from sidecar.proxy.engine import Engine
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane import proxy_engines
from weft.mesh_client.identity import Svid
from weft.pb.catalog.v1.peering_pb2 import ImportFromPeer, InvitePeer, RedeemPeeringToken
from weft.pb.peering.v1.exports_pb2 import ExportedTrust

TICKS_PER_S = 4
LEAF_AGE = timedelta(hours=2)


@dataclass
class Proxy:
    engine: Engine
    meter: LoadMeter
    reporter: Reporter
    svid: Svid
    trust: object
    connects_at_s: float = 0.0


class InProcessCluster:
    def __init__(self, client, stack):
        self.client, self.registry, self._stack = client, client.registry, stack
        self._compiler = ProxyCompiler(Settings(True))
        self._pki = proxy_engines.EngineMesh(self.state.cluster.trust_domain)
        self._pki.domain.now -= LEAF_AGE
        self._proxies, self._importers, self._index, self._ticks = {}, {}, 0, 0

    @property
    def state(self):
        return self.registry.log.view()

    async def start_proxies(self, definitions):
        for it in definitions:
            await self.client.register(it)
        for it in definitions:
            key, svid = f"dc1/n1/{it['ID']}", self._pki.tls(it["Name"], ttl=timedelta(days=1)).svid
            snapshot, telemetry = self._snapshot(key), Telemetry()
            engine = engine_for(snapshot.role)(
                snapshot=snapshot,
                tls=self._tls(svid, snapshot),
                telemetry=telemetry,
                clock=self._pki.clock,
                rng=random.Random(7),
            )
            await engine.start()
            self._stack.push_async_callback(engine.close)
            reporter = Reporter(self.registry.aggregator.rules, self._compiler.proxy_row(self.state, key))
            self._proxies[key] = Proxy(engine, LoadMeter(telemetry), reporter, svid, _trust(snapshot))

    def _snapshot(self, key):
        resources = self._compiler.resources(self.state, key)
        return compile_snapshot(
            self.registry.renewer._keys.add_private_keys(self.state, resources), self.state.index
        )

    def _tls(self, svid, snapshot):
        bundles = {**snapshot.bundles, **self._pki.domain.bundle}
        return tls_contexts(svid, bundles, snapshot.revoked, self._pki.clock, snapshot.peers)

    async def tick(self):
        """Each proxy reports once a second. Proxies and peers get a change within a tick."""
        if is_new := self.state.index != self._index:
            self._index = self.state.index
            for peer in self._importers:
                await self._export(peer)
        for at, (key, it) in enumerate(self._proxies.items()):
            if is_new:
                snapshot = self._snapshot(key)
                if _trust(snapshot) != it.trust:
                    it.trust = _trust(snapshot)
                    it.engine.rotate_tls(self._tls(it.svid, snapshot))
                it.engine.swap_snapshot(snapshot)
            is_due = (self._ticks + at) % TICKS_PER_S == 0
            message = it.meter.collect(it.reporter.wanted_paths(self.state)) if is_due else None
            if message and time.monotonic() >= it.connects_at_s:
                report = it.reporter.read(self.state, message)
                sample = build_sample(at, 1, report.calls, report.parts)
                self.registry.aggregator.on_sidecar_report(report, sample)
        self._ticks += 1

    def elect(self, rng):
        """The leader loses all measurements, and the reports of each proxy until it has reconnected. After a
        restart of the only server, that takes up to the longest back-off."""
        self.registry.aggregator._reset(leads=True)
        latest_s = rng.choice((1, 10))
        for it in self._proxies.values():
            it.connects_at_s = time.monotonic() + rng.uniform(0, latest_s)

    async def import_from(self, other, its_name, our_name):
        """Sets up one direction of a peering."""
        other._importers[our_name] = self, its_name
        link, cluster = {"id": str(uuid4()), "token_digest": bytes(32)}, other.state.cluster
        peer = {"id": cluster.id, "datacenter": cluster.datacenter, "trust_domain": cluster.trust_domain}
        await self._propose(invite_peer=InvitePeer(name=its_name, expires_ms=2**62, **link))
        await self._propose(redeem_peering_token=RedeemPeeringToken(peer_id=str(uuid4()), peer=peer, **link))
        trust = ExportedTrust(roots_der=[other._pki.domain.root_der])
        await self._import(its_name, trust=trust.SerializeToString())

    async def _export(self, peer):
        importer, our_name = self._importers[peer]
        names = exported_names(self.state, peer).rows
        new = {it: export_service(self.state, peer, it).rows.SerializeToString() for it in names}
        old = {it.name: it.body for it in importer.state[IMPORTED_SERVICES].prefix((our_name,))}
        if new != old:
            await importer._import(our_name, services=new, removed=old.keys() - new.keys())

    async def _import(self, peer, **fields):
        fence = self.state[PEER_LINKS].get((peer,)).fence
        await self._propose(import_from_peer=ImportFromPeer(fence=fence, **fields))

    async def _propose(self, **body):
        await self.registry._writer.propose(peering_command(**body))


def _trust(snapshot):
    return snapshot.bundles, snapshot.revoked, snapshot.peers
