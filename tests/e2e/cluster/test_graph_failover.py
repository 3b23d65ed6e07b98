"""After a change of leader the graph goes on, and says since when it knows."""

import json
import time
from datetime import datetime

from bench.reporting_mesh import CALLS_PER_S, plan, reporting
from tests.support.real_processes.dev_mesh import in_thread
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import until


async def graph_with(server, calls):
    """The first graph in which all edges have so many calls."""

    async def look():
        status, _, body = await in_thread(server.call, "GET", "/v1/mesh/graph?window=60s")
        if body.startswith(b"No cluster leader"):
            return None
        assert status == 200, body
        found = json.loads(body)
        return sum(it["Requests"] >= calls and bool(it["Targets"]) for it in found["Edges"]) == 12 and found

    return await until(look, "calls on all edges")


async def test_service_graph_on_new_leader_counts_only_calls_since_election(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        old, followers = cluster.leader(), cluster.followers()
        async with reporting(old.told["http"], [it.told["grpc"] for it in followers], plan(12, 12), TOKEN):
            await graph_with(followers[0], 8 * CALLS_PER_S)
            if await in_thread(cluster.leader) is not old:  # a busy machine has caused an election
                await in_thread(old.ok, "POST", f"/v1/operator/raft/transfer-leader?id={old.server_id}")
                await until(lambda: cluster.leader() is old, "the first leader leads again")
                await graph_with(old, 8 * CALLS_PER_S)
            killed = time.time()
            await in_thread(old.kill)
            new = await in_thread(cluster.leader)
            elected = time.time()
            found = await graph_with(new, 1)
            now = time.time()
    print(f"elected after {elected - killed:.1f} s; all edges are back {now - elected:.1f} s later")
    assert int(killed) <= datetime.fromisoformat(found["Since"]).timestamp() <= now
    assert f"The metrics begin at {found['Since']}" in found["Notes"][0]
    assert max(it["Requests"] for it in found["Edges"]) <= (now - killed + 3) * CALLS_PER_S
    (denied,) = (it for it in found["Edges"] if it["State"] == "denied")
    assert denied["Reasons"] == {"denied": denied["Requests"]}
