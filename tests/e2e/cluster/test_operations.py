"""A cluster of real `weft server` processes: what it survives, and what who runs it does with it."""

import base64
import contextlib
import json
import queue
import threading
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from registry.backup.archive import read_archive
from tests.e2e.cluster.calls import REGISTER, on_all, reaches_the_leader, register, signed
from tests.support.real_processes.servers import TOKEN, LoopbackServers, Server, running_servers
from tests.support.waiting import eventually
from weft.identity.credential import METADATA_KEY
from weft.pb.mesh.v1 import mesh_pb2, mesh_pb2_grpc
from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement, Measurements, Observation, Tapped
from weft.pb.registration.v1 import registration_pb2, registration_pb2_grpc
from weft_cli.program import run

CONFIGURATION = "/v1/operator/raft/configuration"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackServers]:
    """Three servers. Every test leaves them running, and one of them leading."""
    with running_servers(tmp_path_factory.mktemp("cluster"), 3) as found:
        yield found


def voters(server: Server) -> set[str]:
    found = server.ok("GET", CONFIGURATION)["Servers"]
    return {row["Node"] for row in found if row["Voter"]}


def voting_addresses(server: Server) -> set[str]:
    return {row["Address"] for row in server.ok("GET", CONFIGURATION)["Servers"] if row["Voter"]}


def test_write_via_follower_is_immediately_readable_on_every_server(cluster: LoopbackServers) -> None:
    leader, (follower, other) = cluster.leader(), cluster.followers()
    register(follower, "written-on-a-follower")
    for server in (follower, leader, other):  # default reads: no waiting, or the read is stale
        assert server.knows("written-on-a-follower"), server.name
        assert server.ok("GET", "/v1/catalog/service/written-on-a-follower?consistent")
    nodes = {row["Node"] for row in leader.ok("GET", "/v1/catalog/nodes")}
    assert nodes == {server.name for server in cluster.servers}


def test_all_servers_report_same_leader_and_members(cluster: LoopbackServers) -> None:
    leader = cluster.leader()
    for server in cluster.servers:
        assert server.ok("GET", "/v1/status/leader") == leader.address
        assert sorted(server.ok("GET", "/v1/status/peers")) == sorted(it.address for it in cluster.servers)
        shown = server.ok("GET", CONFIGURATION)["Servers"]
        assert [row["Node"] for row in shown if row["Leader"]] == [leader.name]
        assert all(row["LastIndex"] > 0 for row in shown), "followers ask the leader how far each one is"
        members = server.ok("GET", "/v1/agent/members")
        assert {row["Name"]: row["Status"] for row in members} == {it.name: 1 for it in cluster.servers}
        eventually(partial(_may_lose_one, server), f"{server.name} calls the cluster healthy")


def _may_lose_one(server: Server) -> bool:
    """A server that waits a moment for the processor is unhealthy for that moment."""
    status, _, body = server.call("GET", "/v1/operator/autopilot/health")
    assert status in (200, 429), body
    health = json.loads(body)
    return (status, health["Healthy"], health["FailureTolerance"]) == (200, True, 1)


def test_reads_report_effective_consistency(cluster: LoopbackServers) -> None:
    follower = cluster.followers()[0]
    for query, said in (
        ("", "leader"),
        ("?consistent", "consistent"),
        ("?stale", "stale"),
        ("?max_stale=1h", "stale"),
    ):
        status, headers, _ = follower.call("GET", f"/v1/catalog/nodes{query}")
        assert status == 200
        assert headers["X-Consul-Effective-Consistency"] == said
        assert headers["X-Consul-KnownLeader"] == "true"
        assert 0 <= int(headers["X-Consul-LastContact"]) < 10_000
    status, _, text = follower.call("GET", "/v1/catalog/nodes?stale&consistent")
    assert (status, text) == (400, b"Cannot specify ?stale with ?consistent, conflicting semantics.")
    assert cluster.leader().call("GET", "/v1/catalog/nodes")[1]["X-Consul-LastContact"] == "0"


@pytest.mark.invariant("rights")
def test_only_roots_and_status_are_served_without_token(cluster: LoopbackServers) -> None:
    server = cluster.servers[0]
    for path in ("/v1/connect/ca/roots", "/v1/status/leader"):
        assert server.call("GET", path, token="")[0] == 200, path
    for path in ("/v1/health/service/consul", "/v1/catalog/nodes"):  # lists leave out what may not be read
        assert server.call("GET", path, token="")[::2] == (200, b"[]"), path
        assert server.call("GET", path, token="not-the-token-at-all")[::2] == (403, b"ACL not found"), path
    for method, path in (
        ("GET", "/v1/agent/connect/ca/leaf/web"),
        ("GET", "/v1/snapshot"),
        ("PUT", REGISTER),
        ("DELETE", "/v1/operator/raft/peer?id=x"),
    ):
        body = {"Name": "web"} if method == "PUT" else None
        status, _, text = server.call(method, path, body, token="")
        assert (status, text.startswith(b"Permission denied: anonymous token")) == (403, True), path
        unknown = server.call(method, path, body, token="not-the-token-at-all")
        assert unknown[::2] == (403, b"ACL not found"), path


def test_credential_lists_all_servers_and_any_server_issues_leaf(cluster: LoopbackServers) -> None:
    follower = cluster.followers()[0]
    told = follower.ok("PUT", f"{REGISTER}?credential", {"Name": "proven", "Port": 80})
    assert told["RegistryAddresses"][0] == follower.told["grpc"]
    assert set(told["RegistryAddresses"]) == {server.told["grpc"] for server in cluster.servers}
    for server in cluster.servers:
        leaf = server.ok("GET", "/v1/agent/connect/ca/leaf/proven")
        assert leaf["ServiceURI"].endswith("/svc/proven")


def test_leadership_is_handed_over_on_demand(cluster: LoopbackServers) -> None:
    old, heir = cluster.leader(), cluster.followers()[0]
    assert heir.ok("POST", f"/v1/operator/raft/transfer-leader?id={heir.server_id}") == {"Success": True}
    eventually(lambda: cluster.leader() is heir, "the heir leads")
    register(old, "after-the-transfer")
    on_all(cluster, "after-the-transfer")


def test_a_killed_leader_is_replaced_and_comes_back(cluster: LoopbackServers) -> None:
    register(cluster.leader(), "before-the-kill")
    dead = cluster.leader()
    dead.kill()
    leader = cluster.leader()
    assert leader is not dead
    register(leader, "while-it-was-dead")
    assert leader.knows("before-the-kill"), "an acknowledged write is not lost"
    eventually(lambda: _status(leader, dead) == 4, "the dead server counts as failed")
    checks = leader.ok("GET", f"/v1/health/node/{dead.name}")
    assert {row["CheckID"]: row["Status"] for row in checks}["serfHealth"] == "critical"
    dead.start()
    cluster.leader()
    eventually(lambda: _status(leader, dead) == 1, "it is heard again")
    eventually(lambda: _status(dead, dead) == 1, "it knows that")
    on_all(cluster, "while-it-was-dead")


def test_session_lock_survives_leader_failover_and_renews_on_any_server(cluster: LoopbackServers) -> None:
    leader, (holder, other) = cluster.leader(), cluster.followers()
    session = holder.ok("PUT", "/v1/session/create", {"TTL": "10s", "LockDelay": "0s"})["ID"]
    rival = other.ok("PUT", "/v1/session/create", {})["ID"]
    assert holder.ok("PUT", f"/v1/kv/lock?acquire={session}", b"1") is True
    assert other.ok("PUT", f"/v1/kv/lock?acquire={rival}", b"2") is False
    for server in cluster.running:
        assert server.ok("PUT", f"/v1/session/renew/{session}")[0]["ID"] == session, server.name
    leader.kill()
    cluster.leader()
    assert holder.ok("PUT", f"/v1/session/renew/{session}")[0]["ID"] == session
    assert other.ok("PUT", f"/v1/kv/lock?acquire={rival}", b"2") is False
    check = {"KV": {"Verb": "check-session", "Key": "lock", "Session": session}}
    write = {"KV": {"Verb": "set", "Key": "led", "Value": "MQ=="}}
    assert other.ok("PUT", "/v1/txn", [check, write])["Errors"] is None
    leader.start()
    cluster.leader()
    assert leader.ok("GET", "/v1/kv/lock")[0]["Session"] == session
    assert other.ok("PUT", f"/v1/session/destroy/{session}") is True
    assert other.ok("PUT", f"/v1/kv/lock?acquire={rival}", b"2") is True


def _status(asked: Server, about: Server) -> int:
    found: dict[str, int] = {row["Name"]: row["Status"] for row in asked.ok("GET", "/v1/agent/members")}
    return found[about.name]


def test_a_snapshot_is_saved_on_one_server_and_restored_on_another(
    cluster: LoopbackServers, capsys: pytest.CaptureFixture[str]
) -> None:
    file = cluster.folder / "backup.snap"
    saver, restorer = cluster.followers()
    options = ("--token-file", str(cluster.folder / "token"))
    register(saver, "in-the-snapshot")
    assert run(["snapshot", "save", str(file), "--http-addr", saver.told["http"], *options]) == 0
    with file.open("rb") as content, read_archive(content) as archive:
        assert archive.meta.datacenter == "dc1"
    register(restorer, "after-the-snapshot")
    before = int(restorer.call("GET", "/v1/catalog/services")[1]["X-Consul-Index"])
    assert run(["snapshot", "restore", str(file), "--http-addr", restorer.told["http"], *options]) == 0
    capsys.readouterr()
    status, headers, body = restorer.call("GET", "/v1/catalog/services")
    found = json.loads(body)
    assert status == 200
    assert "in-the-snapshot" in found
    assert "after-the-snapshot" not in found
    assert int(headers["X-Consul-Index"]) > before, "blocking queries come back"
    assert voters(restorer) == {server.name for server in cluster.servers}, "the members stay"
    assert run(["snapshot", "inspect", str(file)]) == 0
    assert "TrustDomain" in capsys.readouterr().out


def test_a_damaged_snapshot_changes_nothing(cluster: LoopbackServers) -> None:
    leader = cluster.leader()
    register(leader, "not-lost")
    status, _, text = leader.call("PUT", "/v1/snapshot", b"\x1f\x8b nonsense")
    assert (status, text.startswith(b"Invalid snapshot: ")) == (400, True)
    assert leader.knows("not-lost")


def test_operator_commands_work_against_follower(
    cluster: LoopbackServers, capsys: pytest.CaptureFixture[str]
) -> None:
    https = (
        *("--http-addr", f"https://{cluster.followers()[0].told['https']}"),
        *("--ca-file", str(cluster.folder / "weft-server-ca.pem")),
        *("--token-file", str(cluster.folder / "token")),
    )
    for words, text in (
        (("members",), "alive"),
        (("operator", "raft", "list-peers"), "leader"),
        (("operator", "raft", "transfer-leader"), "handed over"),
        (("operator", "autopilot", "get-config"), "MinQuorum"),
        (("operator", "autopilot", "set-config", "--max-trailing-logs", "500"), "updated"),
    ):
        assert run([*words, *https]) == 0, words
        assert text in capsys.readouterr().out
        cluster.leader()
    eventually(lambda: run(["operator", "autopilot", "state", *https]) == 0, "a state")
    capsys.readouterr()
    for words, text in (
        (("operator", "raft", "remove-peer", "--id", "nobody"), "was not found in the Raft configuration"),
        (("operator", "raft", "remove-peer"), "specify exactly one of --id and --address"),
    ):
        assert run([*words, *https]) != 0
        assert text in capsys.readouterr().err


@pytest.mark.long
def test_a_server_with_an_empty_disk_joins_and_the_dead_one_is_removed(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        register(cluster.leader(), "before-the-join")
        dead = cluster.followers()[0]
        dead.kill()
        new = cluster.add("--retry-join", cluster.leader().address)
        new.start()
        eventually(lambda: new.name in voters(cluster.leader()), "the new server votes")
        on_all(cluster, "before-the-join")
        eventually(lambda: dead.name not in voters(cluster.leader()), "the dead one is removed")
        running = {server.name for server in cluster.running}
        eventually(
            lambda: {row["Node"] for row in cluster.leader().ok("GET", "/v1/catalog/nodes")} == running,
            "its node is gone from the catalog",
        )
        dead.start()  # only an operator's removal is final
        eventually(lambda: dead.name in voters(cluster.leader()), "the dropped server votes again")


@pytest.mark.long
def test_replacement_at_a_new_address_takes_the_dead_servers_name(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        leader, (dead, other) = cluster.leader(), cluster.followers()
        new = cluster.add("--retry-join", leader.address, "--node-name", dead.name)
        dead.kill()
        new.launch()  # before the catalog shows the death
        replaced = {leader.address, new.address, other.address}
        eventually(lambda: voting_addresses(leader) == replaced, "the new server takes the dead one's place")
        assert voters(leader) == {leader.name, dead.name, other.name}
        leader.kill()
        eventually(lambda: other.call("PUT", "/v1/kv/after", b"1")[0] == 200, "the two others take writes")


def test_failed_join_costs_a_degraded_cluster_no_quorum(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        leader, (dead, other) = cluster.leader(), cluster.followers()
        dead.kill()
        clash = cluster.add("--retry-join", leader.address, "--node-name", other.name)
        clash.launch()
        ends(clash, f"--node-name {other.name}: another server already has this name")
        (tmp_path / "wrong.key").write_text(base64.b64encode(b"x" * 32).decode())
        (tmp_path / "wrong.key").chmod(0o600)
        keyless = cluster.add("--retry-join", leader.address, "--ca-key-file", str(tmp_path / "wrong.key"))
        keyless.launch()
        ends(keyless, "specify the operator key that this cluster was set up with")
        assert leader.ok("PUT", "/v1/kv/beside-a-failed-join", b"1")
        assert voting_addresses(leader) == {leader.address, dead.address, other.address}
        assert keyless.name not in {row["Node"] for row in leader.ok("GET", "/v1/catalog/nodes")}


def test_single_survivor_recovers_from_permanent_quorum_loss(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with running_servers(tmp_path, 3) as cluster:
        register(cluster.leader(), "before-the-loss")
        on_all(cluster, "before-the-loss")
        survivor, lost, also_lost = cluster.servers
        lost.kill()
        also_lost.kill()
        eventually(
            lambda: survivor.call("GET", "/v1/catalog/nodes")[::2] == (500, b"No cluster leader"),
            "no answer without a majority",
        )
        assert survivor.call("PUT", REGISTER, {"Name": "refused"})[::2] == (500, b"No cluster leader")
        assert survivor.ok("GET", "/v1/catalog/service/before-the-loss?stale")
        recover = ["operator", "raft", "recover", "--data-dir", str(survivor.data)]
        assert run(recover) != 0, "while it runs"
        survivor.stop()
        assert run(recover) == 0
        assert "Nothing was changed" in capsys.readouterr().out
        assert run([*recover, "--yes"]) == 0
        survivor.start()
        eventually(lambda: cluster.leader() is survivor, "it leads alone")
        assert survivor.knows("before-the-loss")
        register(survivor, "after-the-recovery")
        # A lost server turns up with its old disk: the cluster is another one now.
        lost.launch()
        eventually(
            lambda: f"weft: the server at {survivor.address} belongs to cluster" in lost.said(), "refusal"
        )
        assert voters(survivor) == {survivor.name}
        lost.kill()
        new = cluster.add("--retry-join", survivor.address)
        new.start()
        eventually(lambda: new.name in voters(survivor), "a new server votes")
        assert new.knows("after-the-recovery")


def test_any_server_issues_leaf_for_credential_minted_by_another_server(cluster: LoopbackServers) -> None:
    """At once: a sidecar that were refused would give up."""
    earlier = cluster.leader().ok("PUT", f"{REGISTER}?credential", {"Name": "earlier", "Port": 80})
    for server in cluster.servers:
        eventually(partial(reaches_the_leader, server, earlier), f"{server.name} has connected again")
    told = cluster.followers()[0].ok("PUT", f"{REGISTER}?credential", {"Name": "signed", "Port": 80})
    for server in cluster.servers:
        found = signed(server, told["RegistryCAPEM"], told)
        assert found.spiffe_id.endswith("/svc/signed"), server.name
    wrong = told | {"Secret": "A" * 43}
    for server in cluster.servers:
        with pytest.raises(grpc.RpcError) as refusal:
            signed(server, told["RegistryCAPEM"], wrong)
        assert refusal.value.code() is grpc.StatusCode.UNAUTHENTICATED, server.name


def test_cluster_awaiting_restore_does_not_reject_old_credentials(tmp_path: Path) -> None:
    old = {"InstanceKey": "dc1/vm1/web", "Secret": "A" * 43}
    with running_servers(tmp_path, 1) as cluster:
        server = cluster.leader()
        with pytest.raises(grpc.RpcError) as refusal:
            signed(server, server.told["registry_ca_pem"], old)
        assert refusal.value.code() is grpc.StatusCode.UNAVAILABLE
        server.ok("PUT", f"{REGISTER}?credential", {"Name": "new", "Port": 80})
        server.ok("PUT", "/v1/agent/service/deregister/new")
        with pytest.raises(grpc.RpcError) as refusal:
            signed(server, server.told["registry_ca_pem"], old)
        assert refusal.value.code() is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.invariant("rights")
def test_registration_over_grpc_needs_the_token(cluster: LoopbackServers) -> None:
    server = cluster.servers[0]
    request = registration_pb2.RegisterRequest(definition_json=b'{"Name": "by-grpc"}')
    root = grpc.ssl_channel_credentials(server.told["registry_ca_pem"].encode())
    with grpc.secure_channel(server.told["grpc"], root) as channel:
        stub = registration_pb2_grpc.RegistrationStub(channel)
        for metadata in ((), (("x-consul-token", "not-the-token-at-all"),)):
            with pytest.raises(grpc.RpcError) as refusal:
                stub.Register(request, metadata=metadata, timeout=20)
            assert refusal.value.code() is grpc.StatusCode.PERMISSION_DENIED
        assert stub.Register(request, metadata=(("x-consul-token", TOKEN),), timeout=20).credential.secret


def test_graph_on_every_server_includes_all_sidecar_reports(cluster: LoopbackServers) -> None:
    """Each server passes on to the leader what it is told, and asks the leader."""
    told = cluster.leader().ok("PUT", f"{REGISTER}?credential", {"Name": "observed", "Port": 80})
    pair = "source=observed&destination=stock"
    cluster.leader().ok("PUT", f"/v1/connect/intentions/exact?{pair}", {"Action": "allow"})

    def is_allowed(server: Server) -> bool:
        allowed: bool = server.ok("GET", f"/v1/connect/intentions/check?{pair}&stale")["Allowed"]
        return allowed

    for server in cluster.running:  # each counts calls only for pairs that it knows to be allowed
        eventually(partial(is_allowed, server), "the intention on each server")
    metadata = ((METADATA_KEY, f"{told['InstanceKey']} {told['Secret']}"),)
    call = Measurement(
        side=Measurement.SIDE_OUTBOUND,
        peer="stock",
        ended=[Ended(status_class=2, grpc_status=0, requests=5)],
        fine_latency=(5).to_bytes(4, "little"),
    )
    over = threading.Event()
    streams: list[Any] = []  # one that nobody holds is cancelled

    def says() -> Iterator[Observation]:
        yield Observation(measurements=Measurements(calls=[call]))
        over.wait(60)

    with contextlib.ExitStack() as stack:
        stack.callback(over.set)
        for server in cluster.running:
            root = grpc.ssl_channel_credentials(server.told["registry_ca_pem"].encode())
            channel = stack.enter_context(grpc.secure_channel(server.told["grpc"], root))
            streams.append(mesh_pb2_grpc.MeshStub(channel).Observe(says(), metadata=metadata, timeout=60))
            assert next(iter(streams[-1])).pace.period_ms

        def told_all(server: Server) -> bool:
            edges = server.ok("GET", "/v1/mesh/graph?service=observed&window=60s")["Edges"]
            told: int = sum(edge["Requests"] for edge in edges)
            return told == 15

        for server in cluster.running:
            eventually(partial(told_all, server), "five requests told to each server")


def test_tap_sees_sidecars_connected_to_other_servers(cluster: LoopbackServers) -> None:
    told = cluster.leader().ok("PUT", f"{REGISTER}?credential", {"Name": "tapped", "Port": 80})
    metadata = ((METADATA_KEY, f"{told['InstanceKey']} {told['Secret']}"),)
    holder, asked = cluster.followers()
    answers: queue.SimpleQueue[Observation] = queue.SimpleQueue()
    root = grpc.ssl_channel_credentials(holder.told["registry_ca_pem"].encode())
    with grpc.secure_channel(holder.told["grpc"], root) as channel:
        stub = mesh_pb2_grpc.MeshStub(channel)
        stream: Any = stub.Observe(iter(answers.get, None), metadata=metadata, timeout=60)
        assert next(stream).WhichOneof("kind") == "pace"
        url = f"http://{asked.told['http']}/v1/mesh/tap/tapped?limit=1"
        request = urllib.request.Request(url, headers={"X-Consul-Token": TOKEN})
        with urllib.request.urlopen(request, timeout=60) as lines:
            tap = next(stream).tap
            answers.put(Observation(tapped=Tapped(id=tap.id, requests=[b'{"path":"/x"}'])))
            found = [json.loads(line) for line in lines if line.strip()]
    assert next(it for it in found if "sidecars" in it.get("tap", {})) == {"tap": {"sidecars": 1}}
    assert found[-1] == {"path": "/x", "sidecar": told["InstanceKey"]}


def test_chaos_experiment_survives_failover_and_expires(cluster: LoopbackServers) -> None:
    old = cluster.leader()
    fault = {"Abort": {"HTTPStatus": 503}}
    for name, duration in (("short", "8s"), ("long", "1h")):
        body = {"Name": name, "Service": "orders", "Duration": duration, "Fault": fault}
        cluster.followers()[0].ok("PUT", "/v1/mesh/chaos/experiment", body)
    old.kill()
    try:
        leader = cluster.leader()

        def found(name: str) -> tuple[str, str]:
            rows = leader.ok("GET", "/v1/mesh/chaos/experiments")
            return next((it["Status"], it["Reason"]) for it in rows if it["Name"] == name)

        assert found("long") == ("running", "")
        eventually(lambda: found("short") == ("ended", "its time was over"), "the next leader ends it")
        (follower,) = (it for it in cluster.running if it is not leader)
        answer = follower.ok("DELETE", "/v1/mesh/chaos/experiments")
        assert answer == {"Stopped": ["long"], "Denied": []}
    finally:
        old.start()
        cluster.when_ready()


def test_every_server_lists_sidecars_of_whole_cluster(cluster: LoopbackServers) -> None:
    """And a server that is gone is named, not passed over."""
    definition = {"Name": "subscribed", "Port": 80, "Connect": {"SidecarService": {"Checks": []}}}
    told = cluster.leader().ok("PUT", f"{REGISTER}?credential", definition)
    metadata = ((METADATA_KEY, f"{told['InstanceKey']} {told['Secret']}"),)
    over = threading.Event()

    def says() -> Iterator[mesh_pb2.SubscribeRequest]:
        yield mesh_pb2.SubscribeRequest(hello=mesh_pb2.Hello(sidecar_version="7.8.9"))
        over.wait(60)

    streams: list[Any] = []  # one that nobody holds is cancelled

    def has_all(server: Server) -> bool:
        """A server that is slower than the time it has to answer is named as silent, once."""
        found = server.ok("GET", "/v1/mesh/proxies?service=subscribed")
        assert {row["Version"] for row in found["Proxies"]} <= {"7.8.9"}
        told = [row["Server"] for row in found["Proxies"]]
        assert {*told, *found["Silent"]} <= {*names}
        return told == names and not found["Silent"]

    names = sorted(server.name for server in cluster.running)
    with contextlib.ExitStack() as stack:
        stack.callback(over.set)
        for server in cluster.running:
            root = grpc.ssl_channel_credentials(server.told["registry_ca_pem"].encode())
            channel = stack.enter_context(grpc.secure_channel(server.told["grpc"], root))
            streams.append(mesh_pb2_grpc.MeshStub(channel).Subscribe(says(), metadata=metadata, timeout=60))
            next(iter(streams[-1]))
        for server in cluster.running:
            eventually(partial(has_all, server), "one sidecar at each server")
        gone = cluster.followers()[0]
        gone.kill()
        asked = cluster.leader()
        found = asked.ok("GET", "/v1/mesh/proxies?service=subscribed")
        assert found["Silent"] == [gone.name]
        assert sorted(row["Server"] for row in found["Proxies"]) == sorted({*names} - {gone.name})
    gone.start()
    cluster.when_ready()


def ends(server: Server, text: str) -> None:
    """The process ends by itself, with one line that says why."""
    process = server.process
    assert process is not None
    eventually(lambda: process.exit_code is not None, "the server ends")
    server.process = None
    assert process.exit_code != 0
    assert text in server.said().splitlines()[-1]


def test_server_exits_on_wrong_operator_key_or_duplicate_name(tmp_path: Path) -> None:
    with running_servers(tmp_path, 1) as cluster:
        (server,) = cluster.servers
        clash = cluster.add("--retry-join", server.address, "--node-name", server.name)
        clash.launch()
        ends(clash, f"--node-name {server.name}: another server already has this name")
        assert [it["Node"] for it in server.ok("GET", CONFIGURATION)["Servers"]] == [server.name]
        assert server.ok("PUT", "/v1/kv/beside-a-failed-join", b"1")
        server.stop()
        (tmp_path / "ca.key").write_text(base64.b64encode(b"x" * 32).decode())
        server.launch()
        ends(server, "specify the operator key that this cluster was set up with")


def test_restart_logs_no_warning(tmp_path: Path) -> None:
    with running_servers(tmp_path, 1) as alone:
        (server,) = alone.servers
        server.stop()
        before = len(server.said())
        server.start()
        alone.when_ready()
        assert '"level":"warning"' not in server.said()[before:]
