"""`weft connect envoy` with the real Envoy, through an agent and with service tokens."""

import json
import signal
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from tests.e2e.connect.machine import Machine, get
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually


@contextmanager
def load(caller, threads=3):
    """Calls while the block runs, without retries, and counts the answers. No call may fail."""
    over, answers = threading.Event(), []

    def call():
        while not over.wait(0.02):
            answers.append(caller.call())

    with ThreadPoolExecutor(threads) as pool:
        for _ in range(threads):
            pool.submit(call)
        try:
            yield answers
            seen = len(answers)
            eventually(lambda: len(answers) > seen + 20, "further calls")
        finally:
            over.set()
    assert not Counter(it for it in answers if it[0] != 200)


def until_answers(answers, instance):
    seen = len(answers)
    eventually(
        lambda: any(instance.id in text for _, text in answers[seen:]), f"a call through {instance.id}"
    )


@pytest.fixture
def pair(machine):
    web, orders = machine.add("web", "orders").start_envoy(), machine.add("orders").start_envoy()
    web.until(200)
    return web, orders


@pytest.mark.parametrize("protocol", ["DELTA_GRPC", "GRPC"])
def test_envoy_applies_route_and_cluster_changes_under_load(machine, protocol):
    extension = json.dumps({"dynamic_resources": {"ads_config": {"api_type": protocol}}})
    web = machine.add("web", "shop").start_envoy("--config-yaml", extension)
    blue, green = machine.add("blue").start_envoy(), machine.add("green").start_envoy()

    def redirect(to):
        machine.server.ok(
            "PUT", "/v1/config", {"Kind": "service-resolver", "Name": "shop", "Redirect": {"Service": to.id}}
        )

    for it in (blue, green):
        machine.intention("web", it.id, "allow")
        redirect(it)
        eventually(lambda it=it: web.call() == (200, it.id), "the first call")
    with load(web) as answers:
        for seconds, it in enumerate((blue, green) * 3, 10):
            redirect(it)
            until_answers(answers, it)
            machine.server.ok(
                "PUT",
                "/v1/config",
                {"Kind": "service-resolver", "Name": it.id, "ConnectTimeout": f"{seconds}s"},
            )
    eventually(lambda: web.row()["State"] == "synced", "all is acknowledged")
    assert get(web.admin_port, "/stats?usedonly&filter=init_fetch_timeout") == (200, "")
    assert "blue" not in get(web.admin_port, "/clusters")[1]


def test_envoy_shares_no_connection_that_a_request_has_logged_in(pair):
    web, _ = pair

    def login_of_the_next_request(credentials):
        assert get(web.upstream_port, "/login", {"Authorization": credentials})[1].endswith(credentials)
        return web.call("/login")[1].removeprefix("orders").strip()

    assert [login_of_the_next_request(login) for login in ("Negotiate YWRh", "ntlm YWRh")] == ["", ""]
    assert login_of_the_next_request("Bearer ntlm") == "Bearer ntlm", "other requests share their connection"


def test_envoy_keeps_serving_during_agent_restart(machine, pair):
    web, orders = pair
    with load(web):
        serial = web.serial()
        machine.agent.stop()
        machine.agent.start()
        eventually(lambda: web.serial() != serial and orders.row()["State"] == "synced", "both are back")
    machine.intention("web", "orders", "deny")
    web.until(403)


def test_envoy_can_restart_during_server_outage(machine, pair):
    web, _ = pair
    machine.server.kill()
    try:
        web.proxy.kill()
        web.start_envoy().until(200)
    finally:
        machine.server.start()
        eventually(lambda: machine.agent.call("GET", "/v1/catalog/nodes")[0] == 200, "the server is back")
        # After a failed look-up, the agent waits a second before it asks about a token again.
        token = machine.server.ok("PUT", "/v1/acl/token", {})["SecretID"]
        eventually(lambda: machine.agent.call("GET", "/v1/agent/services", token=token)[0] == 200, "it asks")


@pytest.mark.invariant("revocation")
def test_envoy_refuses_a_revoked_leaf_on_an_open_connection(machine, pair):
    web, _ = pair
    assert web.call("/caller")[1].endswith("/svc/web")
    machine.agent.ok("PUT", "/v1/agent/service/deregister/web")
    web.until(403)
    eventually(lambda: "register" in web.proxy.said(), "Envoy logs the remedy")
    web.register()
    web.until(200)


def test_agent_serves_xds_when_server_runs_previous_release(tmp_path):
    with (
        running_servers(tmp_path, 1, released_weft(tmp_path)) as cluster,
        running_agents(cluster, 1) as (agent,),
        Processes(tmp_path) as processes,
        closing(Machine(cluster.servers[0], agent, processes, tmp_path)) as machine,
    ):
        web, _ = machine.add("web", "orders").start_envoy(), machine.add("orders").start_envoy()
        web.until(200)
        since = web.row()["Since"]
        machine.intention("web", "orders", "deny")
        eventually(lambda: web.call()[0] != 200, "the denial")
        assert web.row()["Since"] == since and "registry connection failed" not in agent.said()


def test_drain_counts_envoys_open_requests(machine, pair, capsys):
    web, orders = pair
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(web.call, "/slow")
        assert orders.entered.wait(30)
        machine.weft("drain", "orders", "--keep", "--wait", "6s", "--format", "json", exits=1)
        assert json.loads(capsys.readouterr().out)["Open"] == 1
        web.until(503)
        orders.released.set()
        assert slow.result() == (200, "orders")
    machine.weft("drain", "orders", "--format", "json")
    assert json.loads(capsys.readouterr().out)["Open"] == 0


def test_nacked_listener_is_reported_while_other_listeners_keep_serving(machine, capsys):
    metrics = free_port()
    web = machine.add("web", "orders", envoy_prometheus_bind_addr=f"127.0.0.1:{metrics}")

    def is_passing():
        return machine.server.ok("GET", "/v1/health/connect/web?passing")

    with socket.create_server(("127.0.0.1", web.upstream_port)):
        web.start_envoy()
        eventually(lambda: web.row()["State"] == "refused" and is_passing(), "one refusal")
    machine.weft("proxies", "web")
    for text in (capsys.readouterr().out, machine.agent.said()):
        assert "Address already in use" in text and "restart the client" in text
    assert "public_listener" not in web.row()["Refused"]
    assert "envoy_server_live" in get(metrics, "/metrics")[1] and get(metrics, "/config_dump")[0] == 404
    web.proxy.kill()
    eventually(lambda: web.row()["State"] == "absent" and not is_passing(), "the instance is out")


def test_migration_from_envoy_to_weft_sidecar_fails_no_request(machine, capsys):
    """front -> api -> store, as docs/guides/envoy.md describes it."""
    moving = [machine.add(*it) for it in (("api-1", "store"), ("api-2", "store"), ("store-1",), ("store-2",))]
    front = machine.add("front-1", "api")
    for instance in (*moving, front):
        instance.start_envoy()
    for instance in (*moving[:2], front):
        instance.until(200)
    with load(front) as answers:
        for instance in moving:
            until_answers(answers, instance)
        for instance in moving:
            machine.weft("drain", instance.id, "--keep")
            instance.proxy.signal(signal.SIGTERM)
            assert instance.proxy.wait(30) == 0
            instance.start_sidecar()
            eventually(
                lambda it=instance: it.row().get("DataPlane") == "weft" and it.row()["Index"], "a sidecar"
            )
            machine.weft("maint", "--disable", "--service", instance.id)
            until_answers(answers, instance)
        successor = machine.add("front-2", "api").start_sidecar()
        successor.until(200)
    with load(successor) as later:
        machine.agent.ok("PUT", "/v1/agent/service/deregister/front-1")
    capsys.readouterr()
    print(f"{len(answers) + len(later)} calls, none failed")


def test_an_envoy_refuses_calls_once_its_token_is_deleted(machine, pair):
    web, orders = pair
    token = orders.end_token()
    web.until(503)
    eventually(lambda: not machine.server.ok("GET", "/v1/health/connect/orders"), "it is deregistered")
    machine.server.ok("PUT", "/v1/acl/token", token)
    orders.register()
    web.until(200)


def test_plan_and_config_write_warn_about_settings_envoy_does_not_support(machine):
    machine.add("orders").start_envoy()
    web = machine.add("web", "orders").start_sidecar()
    web.until(200)
    deny = {"Kind": "service-intentions", "Name": "orders", "Sources": [{"Name": "web", "Action": "deny"}]}

    def open_calls():
        return [
            it["Text"]
            for it in machine.agent.ok("POST", "/v1/mesh/plan", {"Entries": [deny]})["Traffic"]
            if it["Open"]
        ]

    with socket.create_connection(("127.0.0.1", web.upstream_port)) as call:
        call.sendall(b"GET /slow HTTP/1.1\r\nhost: a\r\n\r\n")
        assert "1 open connection may stay" in eventually(open_calls, "the open call")[0]
        assert not machine.agent.ok(
            "GET", "/v1/mesh/intention-preview?source=web&destination=orders&action=deny"
        )["WouldCut"]
    entry = {"Kind": "service-defaults", "Name": "orders", "MaxBufferedMB": 64}
    assert (
        "ignores MaxBufferedMB" in machine.agent.call("PUT", "/v1/config?gaps", entry)[1]["X-Weft-Warnings"]
    )
    machine.agent.ok("DELETE", "/v1/config/service-defaults/orders")
