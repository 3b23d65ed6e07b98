"""Agents that come back by themselves: after their certificate's end, a restore or a move. Clones do not."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from tests.support.forking import WEFT
from tests.support.real_processes.agents import Agent, joining_agent, make_agent
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import LoopbackServers, Server, running_servers
from tests.support.waiting import eventually
from weft_cli.program import run

WEB = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}


@contextmanager
def ended(*agents: Agent) -> Iterator[None]:
    try:
        yield
    finally:
        for agent in agents:
            if agent.running:
                agent.kill()


def standing(agent: Agent) -> dict[str, Any]:
    status, _, body = agent.call("GET", "/v1/agent/membership", token="")
    assert status == 200, body
    return json.loads(body)


def until(agent: Agent, state: str) -> dict[str, Any]:
    try:
        return eventually(
            lambda: (it := standing(agent))["State"] == state and it, f"{agent.name} is {state}"
        )
    except AssertionError as error:
        raise AssertionError(f"{error}\n{standing(agent)}\n{agent.said()[-3000:]}") from None


def token(server: Server, **wish: object) -> str:
    return server.ok("PUT", "/v1/join-token", wish or {"Reusable": True})["Token"]


def listed(server: Server, node: str) -> tuple[str, set[str]]:
    found = server.node(node)
    return (found["Node"]["Address"], set(found["Services"])) if found else ("", set())


def snapshot(server: Server) -> bytes:
    status, _, body = server.call("GET", "/v1/snapshot")
    assert status == 200, body
    return body


def copy_of(agent: Agent, folder: Path, address: str) -> Agent:
    shutil.copytree(agent.data, folder / agent.name)
    return Agent(agent.name, folder, (*agent.flags, "--advertise", address))


def founder(cluster: LoopbackServers) -> Server:
    """A server of a new cluster, with the same keys."""
    server = cluster.add("--bootstrap-expect", "1")
    server.start()
    LoopbackServers(cluster.folder, [server]).when_ready()
    return server


def test_expired_agents_rejoin_with_token_unless_removed(tmp_path: Path) -> None:
    with running_servers(tmp_path, 1) as cluster:
        (server,) = cluster.servers
        server.ok("PUT", "/v1/connect/ca/configuration", {"Config": {"LeafCertTTL": "10s"}})
        shared = token(server)
        kept, bare, removed = (joining_agent(cluster, it, text=shared) for it in ("kept", "bare", "removed"))
        with ended(kept, bare, removed):
            for agent in (kept, bare, removed):
                agent.start()
                until(agent, "joined")
            bare.ok("PUT", "/v1/agent/service/register", WEB)
            (tmp_path / "bare.join").unlink()
            server.ok("DELETE", "/v1/operator/agent/removed")
            until(removed, "removed")
            server.kill()
            until(kept, "no server")
            ends = max(
                datetime.fromisoformat(standing(it)["CertificateEnds"]) for it in (kept, bare, removed)
            )
            eventually(lambda: datetime.now(UTC) > ends, "the certificates end")
            bare.kill()
            bare.start()
            server.start()
            until(kept, "joined")
            until(removed, "removed")
            assert "bare.join" in until(bare, "expired")["Reason"]
            assert bare.services() == {"web", "web-sidecar-proxy"}
            for agent in (bare, removed):
                (tmp_path / f"{agent.name}.join").touch(mode=0o600)
                (tmp_path / f"{agent.name}.join").write_text(token(server, Node=agent.name))
            for agent in (bare, removed):
                until(agent, "joined")
            assert listed(server, "bare")[1] == bare.services()
            assert shared.split(".")[2] not in kept.said() + server.said()


@pytest.mark.long
def test_listed_machine_returns_without_token_after_node_and_certificate_end(tmp_path, monkeypatch):
    monkeypatch.setenv("WEFT_RECONNECT_TIMEOUT", "20s")
    with running_servers(tmp_path, 1) as cluster:
        (server,) = cluster.servers
        server.ok("PUT", "/v1/connect/ca/configuration", {"Config": {"LeafCertTTL": "10s"}})
        agent = joining_agent(cluster, "vm", text=token(server, Node="vm", Services=["web"]))
        with ended(agent):
            agent.start()
            until(agent, "joined")
            agent.ok("PUT", "/v1/agent/service/register", WEB)
            eventually(lambda: listed(server, "vm")[1], "the catalog has web")
            agent.kill()
            (tmp_path / "vm.join").unlink()
            eventually(lambda: server.node("vm") is None, "the servers drop the node", 90)
            agent.start()
            until(agent, "joined")
            eventually(lambda: listed(server, "vm")[1] == {"web", "web-sidecar-proxy"}, "web is back")


def test_agents_switch_to_second_cluster_only_after_restore(tmp_path: Path) -> None:
    with running_servers(tmp_path, 1) as cluster:
        (first,) = cluster.servers
        shared = token(first)
        known, unknown = (joining_agent(cluster, it, text=shared) for it in ("known", "unknown"))
        with ended(known, unknown):
            known.start()
            backup = snapshot(first)
            unknown.start()
            second = founder(cluster)
            known.stop()
            unknown.stop()
            for agent in (known, unknown):
                agent.flags = ("--server", second.told["https"], *agent.flags[2:])
                agent.start()
                until(agent, "joined")
                agent.ok("PUT", "/v1/agent/service/register?credential", WEB)
                agent.ok("PUT", f"/v1/kv/{agent.name}", b"1")
                assert standing(agent)["Servers"]["Foreign"] == [second.told["https"]]
            first.kill()
            until(known, "foreign cluster")
            assert known.call("PUT", "/v1/kv/lost", b"1")[0] == 500
            assert {second.call("GET", f"/v1/kv/{it}")[0] for it in ("known", "unknown", "lost")} == {404}
            assert [it["Node"] for it in second.ok("GET", "/v1/catalog/nodes")] == [second.name]

            known.ok("PUT", "/v1/snapshot", backup)
            eventually(lambda: second.node(first.name) is None, "the lost server leaves the catalog")
            for agent in (known, unknown):
                until(agent, "joined")
                eventually(lambda it=agent: listed(second, it.name)[1] == it.services(), "its services")
                credential = agent.ok("PUT", "/v1/agent/service/register?credential", WEB)
                assert credential["RegistryAddresses"] == [second.told["grpc"]]


def test_cloned_agent_needs_new_node_id_but_moved_agent_keeps_its_id(tmp_path: Path) -> None:
    with running_servers(tmp_path, 1) as cluster:
        (server,) = cluster.servers
        original = joining_agent(cluster, "vm1", text=token(server))
        with ended(original):
            original.start()
            until(original, "joined")
            original.ok("PUT", "/v1/agent/service/register?credential", WEB)
            before = listed(server, "vm1")
            clone, moved = (copy_of(original, tmp_path / f"m{it}", f"127.0.0.{it}") for it in (2, 3))
            with ended(clone, moved):
                clone.start()
                assert clone.call("PUT", "/v1/agent/service/register?credential", WEB)[0] == 409
                assert "--node-name" in until(clone, "clone")["Remedy"]
                clone.ok("PUT", "/v1/agent/leave")
                clone.until_exit()
                assert listed(server, "vm1") == before
                assert "failed to renew the agent's lease" not in original.said()

                original.kill()
                clone.start()
                assert standing(clone)["State"] == "clone"
                clone.stop()
                moved.start()
                until(moved, "joined")
                eventually(lambda: listed(server, "vm1") == ("127.0.0.3", before[1]), "the new address")

                clone.flags += ("--node-name", "vm2")
                clone.start()
                until(clone, "joined")
                eventually(lambda: listed(server, "vm2") == ("127.0.0.2", before[1]), "the new node")
                assert listed(server, "vm1") == ("127.0.0.3", before[1])
                assert clone.told["node_id"] != moved.told["node_id"]


def test_agent_switches_from_surviving_server_to_restored_cluster(tmp_path: Path) -> None:
    with running_servers(tmp_path, 2) as cluster:
        survivor, lost = cluster.servers
        agent = joining_agent(cluster, "vm1")
        with ended(agent):
            agent.start()
            until(agent, "joined")
            backup = snapshot(survivor)
            lost.kill()
            agent.stop()
            new = founder(cluster)
            new.ok("PUT", "/v1/snapshot", backup)
            agent.flags = ("--server", new.told["https"], *agent.flags[4:])
            agent.start()
            eventually(
                lambda: until(agent, "joined")["Servers"]["GRPC"] == [new.told["grpc"]], "the new server"
            )


@pytest.mark.long
def test_lost_servers_that_return_after_recovery_are_reported_and_avoided(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        survivor, *lost = cluster.servers
        agent = joining_agent(cluster, "vm1")
        with ended(agent):
            agent.start()
            until(agent, "joined")
            eventually(lambda: survivor.node("vm1"), "the survivor knows the agent")
            for server in cluster.servers:
                server.kill()
            assert run(["operator", "raft", "recover", "--data-dir", str(survivor.data), "--yes"]) == 0
            survivor.start()
            eventually(lambda: agent.call("PUT", "/v1/kv/recovered", b"1")[0] == 200, "the agent follows")
            for server in lost:  # with the survivor among its seeds, it would stop by itself
                server.flags = server.flags[: server.flags.index("--bootstrap-expect")]
                server.start()

            def rivals(server: Server) -> set[str]:
                return {it["address"] for it in server.ok("GET", "/v1/join/cluster").get("rivals", ())}

            eventually(lambda: rivals(survivor) == {it.told["grpc"] for it in lost}, "the new side notices")
            assert [rivals(it) for it in lost] == [{survivor.told["grpc"]}] * 2
            eventually(lambda: lost[0].call("PUT", "/v1/kv/old", b"1")[0] == 200, "the old side has a leader")
            survivor.kill()
            agent.kill()
            agent.start()
            assert "is an old server" in until(agent, "no server")["Reason"]
            assert agent.call("PUT", "/v1/kv/lost", b"1")[0] == 500

            lost[0].ok("PUT", "/v1/snapshot", snapshot(lost[0]))  # the operator keeps the old cluster
            until(agent, "joined")


def test_agent_without_lease_switches_cluster_only_after_replace_cluster_restore(tmp_path: Path) -> None:
    with running_servers(tmp_path, 1) as cluster:
        (first,) = cluster.servers
        second = founder(cluster)
        agent = make_agent(cluster, "a1", seeds=[first])
        with ended(agent):
            agent.start()
            agent.ok("PUT", "/v1/kv/key", b"1")
            agent.stop()
            agent.flags = ("--server", second.told["https"], *agent.flags[2:])
            agent.start()
            assert agent.call("GET", "/v1/catalog/nodes")[0] == 500
            assert standing(agent)["State"] == "foreign cluster"
            third = founder(cluster)
            second.ok("PUT", "/v1/snapshot?replace-cluster", snapshot(third))
            eventually(lambda: listed(second, "a1")[0], "the node in the replaced cluster")


def test_agents_and_servers_of_previous_and_current_release_interoperate(tmp_path: Path) -> None:
    released = released_weft(tmp_path)
    with running_servers(tmp_path, 1, released) as cluster:
        (server,) = cluster.servers
        old, new = (joining_agent(cluster, it) for it in ("old", "new"))
        old.weft = released
        with ended(old, new):
            old.start()
            new.start()
            until(new, "joined")
            new.ok("PUT", "/v1/agent/service/register?credential", WEB)
            server.stop()
            server.weft = WEFT
            server.start()
            cluster.when_ready()
            for agent in (old, new):
                agent.ok("PUT", "/v1/agent/service/register", {"Name": f"on-{agent.name}"})
                eventually(lambda agent=agent: server.knows(f"on-{agent.name}"), "the agent syncs")
            old.stop()
            old.weft = WEFT
            old.start()
            for agent in (old, new):
                until(agent, "joined")
