"""Which upstreams `weft run` waits for before it starts the application."""

from dataclasses import replace

from sidecar.config.traffic import PeerDomain
from tests.support.data_plane.proxy_engines import EngineMesh
from weft_instance.supervisor.upstream_readiness import unready_upstreams


def test_peer_upstream_is_awaited_only_once_peered() -> None:
    mesh = EngineMesh()
    abroad = mesh.upstream("orders", [], peer="west").named("orders@west")
    snapshot = mesh.snapshot("web", upstreams=[abroad, mesh.upstream("stock", [])])
    assert unready_upstreams(snapshot) == ["stock"]
    joined = replace(snapshot, peers={"west.weft": PeerDomain("west")})
    assert unready_upstreams(joined) == ["orders@west", "stock"]


def test_an_upstream_that_can_fail_over_is_not_awaited() -> None:
    mesh = EngineMesh()
    spare = mesh.target("spare", [1])
    orders = mesh.upstream("orders", [], failover=(spare.id,))
    assert unready_upstreams(mesh.snapshot("web", upstreams=[orders], targets=[spare])) == []
