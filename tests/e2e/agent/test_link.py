"""An agent's link to real servers: one that hangs, dies or stops, and versions that have no link."""

import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from tests.support.real_processes.agents import Agent, connected, make_agent, when_known
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import TOKEN, LoopbackServers, running_servers
from tests.support.waiting import eventually


@contextmanager
def started(cluster: LoopbackServers, agent: Agent) -> Iterator[Agent]:
    agent.start()
    try:
        when_known(cluster, agent.name)
        yield agent
    finally:
        agent.kill()


def watch(agent: Agent, key: str) -> HTTPConnection:
    index = agent.call("GET", f"/v1/kv/{key}")[1]["X-Consul-Index"]
    client = HTTPConnection(agent.told["http"], timeout=30)
    client.request("GET", f"/v1/kv/{key}?raw&consistent&index={index}", headers={"X-Consul-Token": TOKEN})
    agent.call("GET", f"/v1/kv/{key}")  # it follows the watch to the server
    return client


def woken(client: HTTPConnection) -> bytes:
    with closing(client):
        return client.getresponse().read()


def test_lock_held_via_agent_survives_server_hang_stop_or_crash(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster, started(cluster, make_agent(cluster, "a1")) as agent:
        session = agent.ok("PUT", "/v1/session/create", {"TTL": "10s", "Checks": []})["ID"]
        for fault in ("its server hangs", "the leader hangs", "its server stops", "its server dies"):
            parked = watch(agent, "lock")
            (used,) = eventually(lambda: len(found := connected(cluster, agent)) == 1 and found, "one link")
            victim = cluster.leader() if fault == "the leader hangs" else used
            if fault.endswith("hangs"):
                victim.signal(signal.SIGSTOP)
            else:
                victim.stop() if fault.endswith("stops") else victim.kill()
            agent.ok("PUT", f"/v1/session/renew/{session}")
            assert agent.ok("PUT", f"/v1/kv/lock?acquire={session}", fault.encode()) is True, fault
            assert woken(parked) == fault.encode()
            if fault != "its server dies":
                victim.signal(signal.SIGCONT) if victim.running else victim.start()
                agent.ok("PUT", f"/v1/session/renew/{session}")
                cluster.when_ready()


def test_link_works_between_this_and_the_previous_release(tmp_path: Path) -> None:
    released = released_weft(tmp_path)
    with running_servers(tmp_path, 1, released) as cluster:
        (server,) = cluster.servers
        old, new = make_agent(cluster, "old"), make_agent(cluster, "new")
        old.weft = released
        with started(cluster, old), started(cluster, new):
            for value in (b"released server", b"upgraded server"):
                parked = [watch(agent, "a") for agent in (old, new, new)]
                new.ok("PUT", "/v1/kv/a", value)
                assert list(map(woken, parked)) == [value] * 3
                for agent in (old, new):
                    agent.ok("PUT", "/v1/kv/large", value * 30_000)
                    assert agent.call("GET", "/v1/kv/large?raw")[2] == value * 30_000
                if server.weft == released:
                    server.stop()
                    server.weft = new.weft
                    server.start()
                    cluster.when_ready()
