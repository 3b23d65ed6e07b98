"""A snapshot of a cluster that is lost, restored into new servers: they become that cluster as they run."""

import shutil
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster.calls import REGISTER, on_all, reaches_the_leader, register, signed
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.servers import LoopbackServers, Server, running_servers
from tests.support.waiting import eventually
from weft_cli.program import run


def replaced(cluster: LoopbackServers) -> None:
    """New servers by the names and addresses of the old ones, with empty disks and the same shared files."""
    for server in cluster.running:
        for port in ("https", "agents"):
            number = server.told[port].rpartition(":")[2]
            server.flags += ({"https": "--https-port", "agents": "--agent-port"}[port], number)
        server.kill()
        shutil.rmtree(server.data)
    for server in cluster.servers:
        server.start()
    cluster.when_ready()


def silent(server: Server) -> list[str]:
    """The servers that do not take this one for a server of their cluster."""
    found: list[str] = server.ok("GET", "/v1/mesh/proxies")["Silent"]
    return found


def has_written_its_token(server: Server) -> bool:
    return any(row["Description"] == "Initial Management Token" for row in server.ok("GET", "/v1/acl/tokens"))


def answers(server: Server, token: str) -> int:
    return server.call("GET", "/v1/acl/token/self", token=token)[0]


def lives(server: Server, node: str) -> bool:
    """Whether the node's agent is heard by some server."""
    rows = server.ok("GET", f"/v1/health/node/{node}")
    return any(row["CheckID"] == "serfHealth" and row["Status"] == "passing" for row in rows)


@pytest.mark.long
def test_restore_gives_new_servers_identity_of_saved_cluster(tmp_path: Path) -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(running_servers(tmp_path, 3))
        leader = cluster.leader()
        policy = {"Policies": [{"Name": "global-management"}]}
        old: dict[str, Any] = leader.ok("PUT", "/v1/acl/token", policy)
        credential = leader.ok("PUT", f"{REGISTER}?credential", {"Name": "web", "Port": 80})
        texts = [leader.ok("PUT", "/v1/join-token", {"Node": name})["Token"] for name in ("a1", "a2")]
        member, newcomer = (
            joining_agent(cluster, name, text=text) for name, text in zip(("a1", "a2"), texts, strict=True)
        )
        stack.callback(lambda: [agent.kill() for agent in (member, newcomer) if agent.running])
        member.start()
        eventually(lambda: lives(leader, "a1"), "a1 is a member")
        domain = leader.ok("GET", "/v1/connect/ca/roots")["TrustDomain"]
        file = str(tmp_path / "backup.snap")
        options = ("--token-file", str(tmp_path / "token"))
        assert run(["snapshot", "save", file, "--http-addr", leader.told["http"], *options]) == 0

        replaced(cluster)
        restorer = cluster.followers()[0]
        for server in cluster.running:  # they have keys of their own by now
            eventually(partial(has_written_its_token, server), "the operator's token is a row")
            eventually(lambda server=server: not silent(server), "servers know each other")
        assert run(["snapshot", "restore", file, "--http-addr", restorer.told["http"], *options]) == 0
        assert restorer.ok("PUT", "/v1/join-token", {"Node": "later"}), "the leader is found at once"
        on_all(cluster, "web")

        for server in cluster.running:
            assert answers(server, old["SecretID"]) == 200, server.name
            assert server.ok("GET", "/v1/connect/ca/roots")["TrustDomain"] == domain
            eventually(partial(reaches_the_leader, server, credential), f"{server.name} finds the leader")
            assert signed(server, server.told["registry_ca_pem"], credential).spiffe_id.endswith("/svc/web")
        shown = {row["AccessorID"]: row["SecretID"] for row in restorer.ok("GET", "/v1/acl/tokens")}
        assert shown[old["AccessorID"]] == old["SecretID"]
        new = restorer.ok("PUT", "/v1/acl/token", policy)["SecretID"]
        for server in cluster.running:
            eventually(lambda server=server: answers(server, new) == 200, "a new token works")
        ids = {server.server_id for server in cluster.running}

        def own_entries() -> bool:
            rows = restorer.ok("GET", "/v1/catalog/service/consul")
            return {row["ServiceMeta"]["server_id"] for row in rows} == ids

        eventually(own_entries, "the new servers are in the catalog and no other")
        for server in cluster.running:
            eventually(lambda server=server: not silent(server), "servers know each other again")
        newcomer.start()
        for agent in (newcomer, member):  # the second one has run all the time
            eventually(partial(lives, restorer, agent.name), f"{agent.name} lives\n{agent.said()}")
            agent.ok("PUT", REGISTER, {"Name": f"on-{agent.name}"})
            on_all(cluster, f"on-{agent.name}")
        register(restorer, "after-the-restore")
        on_all(cluster, "after-the-restore")
