"""A peer that runs the release before the previous one."""

import pytest

from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.support.forking import WEFT
from tests.support.real_processes.released import RELEASES, released_weft
from tests.support.waiting import eventually
from weft.protocol.releases import too_old


@pytest.mark.parametrize("dialler", ["old", "new"])
def test_too_old_peer_is_refused_until_its_upgrade(tmp_path, dialler):
    old = SmallCluster(tmp_path, "old", "new")
    new = SmallCluster(tmp_path, "new", "old")
    dialling, inviting = (old, new) if dialler == "old" else (new, old)
    with old.processes, new.processes:
        old.start(released_weft(tmp_path, RELEASES[-2]))
        new.start(WEFT)
        token = inviting.api.ok("POST", "/v1/peering/token", {"PeerName": inviting.peer})
        request = {"PeerName": dialling.peer, "PeeringToken": token["PeeringToken"]}
        dialling.api.ok("POST", "/v1/peering/establish", request)

        def is_refused(cluster):
            peering = cluster.peering()
            return peering["State"] == "FAILING" and too_old("peer old") in peering["Link"]["LastError"]

        eventually(lambda: is_refused(old) and is_refused(new), "both sides show the refusal", WITHIN_S)
        old.start(released_weft(tmp_path, RELEASES[-1]))
        eventually(lambda: old.peering()["State"] == new.peering()["State"] == "ACTIVE", "recovery", WITHIN_S)
