"""Two clusters of the previous release are peered. One upgrades, and moves the stream to its gateways."""

import pytest

from tests.e2e.holding_app import get
from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.real_processes.released import released_weft
from tests.support.waiting import eventually


def stay_peered(clusters, news):
    for it in clusters:
        it.export("shop", news)
    for it in clusters:
        eventually(lambda it=it: news in it.peering()["StreamStatus"]["ImportedServices"], news, WITHIN_S)
        eventually(lambda it=it: it.peering()["State"] == "ACTIVE", "it is active", WITHIN_S)
        eventually(lambda it=it: get(it.upstream) == (200, it.peer.encode()), "a call crosses", WITHIN_S)


@pytest.mark.long
@pytest.mark.parametrize("upgraded", ["inviter", "dialler"])
def test_peering_survives_upgrade_and_stream_moves_to_new_gateways(tmp_path, upgraded):
    east, west = both = SmallCluster(tmp_path, "east", "west"), SmallCluster(tmp_path, "west", "east")
    with east.processes, west.processes:
        for it in both:
            it.start(released_weft(tmp_path))
            it.api.ok("PUT", "/v1/config", {"Kind": "proxy-defaults", "MeshGateway": {"Mode": "local"}})
            it.api.intention(f"shop@{it.peer}", "shop", "allow")
        token = west.api.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
        east.api.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
        stay_peered(both, "before")

        new = west if upgraded == "inviter" else east
        new.start(WEFT)
        stay_peered(both, "upgraded")

        new.api.ok("PUT", "/v1/config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}})
        way = f"127.0.0.1:{west.grpc} through our gateway 127.0.0.1:{east.inside}"
        if new is west:
            way = f"127.0.0.1:{west.outside}"
            eventually(lambda: way in east.peering()["PeerServerAddresses"], "east learns", WITHIN_S)
            west.grpc = free_port()  # as a firewall that closes the old port
            west.start(WEFT)
        eventually(lambda: east.peering()["Link"]["Address"] == way, f"the stream goes to {way}", WITHIN_S)
        stay_peered(both, "moved")
