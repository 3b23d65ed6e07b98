"""What guards access holds while servers of the previous release and today's share a log."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster.test_upgrade_from_release import let_version_lead, restart_server
from tests.e2e.cluster.upgrading import assert_replicas_are_equal, three_servers
from tests.support.forking import WEFT
from tests.support.real_processes.released import released_weft

RACES = 10


def winners_of_a_race(cluster, accessor):
    """Two clients at each server update the token as they have read it."""
    path = f"/v1/acl/token/{accessor}"
    index = cluster.leader().ok("GET", path)["ModifyIndex"]

    def update(server):
        return server.call("PUT", f"{path}?cas={index}", {"Description": f"{server.name} at {index}"})[0]

    with ThreadPoolExecutor(6) as pool:
        statuses = list(pool.map(update, cluster.servers * 2))
    assert set(statuses) <= {200, 409}
    return statuses.count(200)


def restore_after_a_deletion(cluster, server):
    """Returns what each server then answers to the deleted token."""
    token = server.ok("PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    archive = server.call("GET", "/v1/snapshot")[2]
    server.ok("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    server.ok("PUT", "/v1/snapshot", archive)
    assert_replicas_are_equal(cluster)
    return [asked.call("GET", "/v1/acl/token/self", token=token["SecretID"])[0] for asked in cluster.servers]


@pytest.mark.invariant("versions")
def test_racing_token_updates_and_a_restore_stay_safe_under_either_leader(tmp_path):
    previous = released_weft(tmp_path)
    with three_servers(tmp_path, "raft", previous) as cluster:
        accessor = cluster.leader().ok("PUT", "/v1/acl/token", {})["AccessorID"]
        for upgraded, leading in zip(cluster.followers(), (previous, WEFT), strict=True):
            restart_server(cluster, upgraded, WEFT)
            let_version_lead(cluster, leading)
            assert [winners_of_a_race(cluster, accessor) for _ in range(RACES)] == [1] * RACES
            for server in cluster.servers:
                assert restore_after_a_deletion(cluster, server) == [403] * 3
