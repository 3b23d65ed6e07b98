"""`weft run` and `weft sidecar` close their application's ports to other machines, and its upstreams to
other users."""

import contextlib
import json
import sys

import pytest

from tests.e2e.closed_ports import frameworks
from tests.e2e.closed_ports.small_site import (
    as_user,
    never_connects,
    send_and_close,
    site_in,
    status,
    stay_connected,
    tables,
    wait,
)
from tests.e2e.host_api import api

pytestmark = pytest.mark.peer("nft", "curl")
SERVER = f"{sys.executable} -m http.server --directory /srv"
WITHOUT_RIGHT = "setpriv --bounding-set=-net_admin"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with site_in(tmp_path_factory.mktemp("hosts")) as made:
        yield made


def set_mode(site, service, mode):
    entry = {"Kind": "service-defaults", "Name": service, "MutualTLSMode": mode}
    site.vm.write("/root/entry.json", json.dumps(entry))
    site.vm.run("weft config write entry.json")


def test_port_is_closed_from_the_first_packet_until_the_application_has_ended(site):
    vm = site.vm
    with never_connects(site.stranger, vm.address, 9001):
        run = site.start("shop", f"run --service shop --port 9001 --drain-timeout 0 -- {SERVER} 9001")
        wait(lambda: site.passes("shop"), "it passes")
        assert status(vm, f"{vm.address}:9001") == 200
        vm.run("nft flush ruleset")
        wait(lambda: len(tables(vm)) == 2, "the lasting table returns")
        (first,) = (name for name in tables(vm) if "held" in name)
        vm.run(f"kill -KILL {first.rpartition('/')[2]}")  # the name ends in the proxy's pid
        wait(lambda: first not in (now := tables(vm)) and len(now) == 2, "the next proxy holds the rule")
        said = site.doctor()
        assert "the closed port 9001 has refused" in said and "bypass" not in said
        site.stop("shop", run)
    assert '"ports":[9001]' in vm.said()
    assert tables(vm) == []


def test_rule_follows_permissive_mode_and_spares_a_public_port(site):
    ports = "--port http=9011 --port admin=9012 --public-port admin"
    both = f"sh -c '{SERVER} 9011 & exec {SERVER} 9012'"
    run = site.start("blog", f"run --service blog {ports} --drain-timeout 0 -- {both}")
    wait(lambda: site.passes("blog"), "it passes")
    assert (site.outside(9011), site.outside(9012)) == (0, 200)
    set_mode(site, "blog", "permissive")
    wait(lambda: site.outside(9011) == 200, "permissive mode opens it")
    set_mode(site, "blog", "strict")
    assert (site.outside(9011), site.outside(9012)) == (0, 200)
    site.stop("blog", run)


@pytest.mark.long
def test_without_the_right_a_start_fails_and_a_new_instance_does_not_pass(site):
    said = site.vm.run(f"{WITHOUT_RIGHT} weft run --service old --port 9021 -- {SERVER} 9021", check=False)
    assert "Weft cannot close the port, because that needs root" in said.splitlines()[-1]

    application = site.vm.start(f"echo $$ > open.pid && exec {SERVER} 9022")
    sidecar = site.start("cache", "sidecar --service cache --port 9022 --drain-timeout 0", WITHOUT_RIGHT)
    wait(lambda: "cannot close it" in str(api(site.vm, "GET", "health/checks/cache")), "it is held back")
    assert not site.passes("cache")
    site.stop("open", application)
    site.vm.start(f"{SERVER} --bind 127.0.0.1 9022")
    wait(lambda: site.passes("cache"), "it passes on loopback")
    site.stop("cache", sidecar)


@pytest.mark.long
def test_sidecar_closes_an_open_port_unless_other_machines_use_it(site):
    applications = {
        port: site.vm.start(f"echo $$ > {port}.pid && exec {SERVER} {port}") for port in (9031, 9032)
    }
    wait(lambda: site.outside(9032) == 200 and status(site.vm, "127.0.0.1:9031") == 200, "both listen")
    stay_connected(site.stranger, site.vm.address, 9032)
    waiting = site.start("waiting", "sidecar --service idle --port 9031 --http-addr 127.0.0.1:1")
    wait(lambda: "weft_closed" in str(tables(site.vm)), "it closes the port before it has a registry")
    site.stop("waiting", waiting)
    assert tables(site.vm) == []
    sidecars = {
        name: site.start(name, f"sidecar --service {name} --port {port} --drain-timeout 0")
        for name, port in (("idle", 9031), ("used", 9032))
    }
    wait(lambda: site.passes("idle") and site.passes("used"), "both pass")
    assert (site.outside(9031), site.outside(9032)) == (0, 200)
    wait(lambda: "used-9032 on vm listens on 0.0.0.0:9032" in site.doctor(), "doctor names the open one")
    for name, sidecar in sidecars.items():
        site.stop(name, sidecar)
    assert site.outside(9031) == 0
    site.stop("9031", applications[9031])
    (left,) = tables(site.vm)
    assert f"nft delete table inet {left}" in site.doctor()
    site.vm.run(f"nft delete table inet {left}")


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.long)])
def test_upstream_port_admits_only_the_applications_users(site, workers):
    vm = site.vm
    site.put(Kind="service-intentions", Name="books", Sources=[{"Name": "web", "Action": "allow"}])
    books = site.start("books", f"run --service books --port 9041 --drain-timeout 0 -- {SERVER} 9041")
    flags = f"--user 1001 --upstream-user 1002 --upstream books=9141 --workers {workers} --drain-timeout 0"
    web = site.start("web", f"run --service web {flags} -- sleep 600")
    wait(lambda: status(vm, "127.0.0.1:9141") == 200, "root is served")
    assert [status(vm, "127.0.0.1:9141", as_user(uid)) for uid in (1001, 1002, 1003)] == [200, 200, 0]
    wait(lambda: "pass --upstream-user 1003" in vm.said(), "the log has the remedy")
    site.stop("web", web)
    site.stop("books", books)
    assert tables(vm) == []


@contextlib.contextmanager
def calling_logs(site, port, prefix=""):
    """Yields the pid of the proxy of an application of the user 1001, whose upstream is at `port`."""
    site.put(Kind="service-intentions", Name="logs", Sources=[{"Name": "job", "Action": "allow"}])
    site.put(Kind="service-defaults", Name="logs", Protocol="tcp")  # its server logs each bad line
    logs = site.start("logs", f"run --service logs --port 9061 --drain-timeout 0 -- {SERVER} 9061")
    flags = f"--user 1001 --upstream logs={port} --drain-timeout 0"
    job = site.start("job", f"run --service job {flags} -- sleep 600", prefix)
    wait(lambda: status(site.vm, f"127.0.0.1:{port}", as_user(1001)) == 200, "its user is served")
    yield site.vm.run("pgrep --oldest --parent $(cat job.pid)").strip()
    site.stop("job", job)
    site.stop("logs", logs)


def test_only_the_application_can_send_and_close_also_while_its_proxy_is_away(site):
    vm = site.vm
    with calling_logs(site, 9161) as proxy:
        for name, before, after in (
            ("stopped", f"kill -STOP {proxy} && nft flush ruleset", f"kill -CONT {proxy}"),
            ("killed", f"kill -KILL {proxy}", "true"),
        ):
            vm.run(before)
            for uid in 1003, 1001:
                send_and_close(vm, 9161, uid, f"/{name}-{uid}")
            vm.run(after)
            wait(lambda name=name: f"/{name}-1001" in vm.said(), "the application's line arrives")
            assert f"/{name}-1003" not in vm.said()
            wait(lambda: len(tables(vm)) == 4, "all tables are there")
    assert tables(vm) == []


def test_without_the_right_a_caller_whose_user_is_unknown_is_refused(site):
    vm = site.vm
    with calling_logs(site, 9162, WITHOUT_RIGHT) as proxy:
        assert status(vm, "127.0.0.1:9162", as_user(1003)) == 0
        vm.run(f"kill -STOP {proxy}")
        assert send_and_close(vm, 9162, 1003, "/unknown")
        vm.run(f"sleep 1 && kill -CONT {proxy}")
        wait(lambda: "give Weft nftables and NET_ADMIN" in vm.said(), "the log has the remedy")
        assert "/unknown" not in vm.said()


@pytest.mark.long
@pytest.mark.peer("go", "npm", "mvn")
def test_unedited_frameworks_join_the_mesh(site):
    vm = site.vm
    commands = frameworks.commands(frameworks.built())
    runs = {}
    with never_connects(site.stranger, vm.address, *frameworks.PORTS.values()):
        for name, port in frameworks.PORTS.items():
            site.put(Kind="service-intentions", Name=name, Sources=[{"Name": name, "Action": "allow"}])
            flags = f"--port {port} --upstream {name}={port + 10000} --drain-timeout 0"
            runs[name] = site.start(name, f"run --service {name} {flags} -- {commands[name]}")
        for name, port in frameworks.PORTS.items():
            wait(lambda port=port: status(vm, f"127.0.0.1:{port + 10000}") == 200, f"{name} serves the mesh")
            assert status(vm, f"{vm.address}:{port}") == 200
            vm.run(f"nft flush ruleset && weft catalog instances {name}")
        for name, run in runs.items():
            site.stop(name, run)
    assert tables(vm) == []


def test_plaintext_port_with_an_authoriser_opens_only_at_the_sidecars_address(site):
    site.vm.run("ip addr add fd00::1/64 dev eth0 nodad")
    guard = {"Protocol": "http", "ExtAuthz": {"Service": "policy", "Protocol": "http"}}
    site.put(Kind="service-defaults", Name="shop", MutualTLSMode="permissive", **guard)
    site.stranger.run("ip addr add fd00::2/64 dev eth0 nodad")
    beside = "[fd00::1]:9041"
    run = site.start(
        "shop", f"run --service shop --port 9041 --drain-timeout 0 -- {SERVER} --bind 127.0.0.1 9041"
    )
    wait(lambda: site.outside(9041) in (403, 503), "the sidecar asks the authoriser, which is not there")
    site.vm.start(f"{SERVER} --bind fd00::1 9041")
    site.vm.start(f"{SERVER} --bind fd00::1 9042")
    wait(lambda: status(site.vm, beside) == 200, "the second listener serves its own machine")
    wait(lambda: status(site.stranger, "[fd00::1]:9042") == 200, "the stranger reaches other ports")
    assert status(site.stranger, beside) == 0
    site.stop("shop", run)


def test_no_rule_outlasts_weft_run_for_another_program(site):
    application = f"{SERVER} --bind 127.0.0.1 9051"
    run = site.start("first", f"run --service first --port 9051 --drain-timeout 0 -- {application}")
    wait(lambda: site.passes("first"), "it passes")
    site.vm.start(f"{SERVER} --bind {site.vm.address} 9051")
    wait(lambda: status(site.vm, f"{site.vm.address}:9051") == 200, "the other program listens")
    site.stop("first", run)
    assert site.outside(9051) == 200


def test_rules_of_a_killed_instance_do_not_block_the_next_on_its_ports(site):
    vm = site.vm
    flags = "--port 9071 --upstream gone=9171 --drain-timeout 0"
    killed = site.start("gone", f"run --service gone {flags} --user 1001 -- sleep 600")
    wait(
        lambda: {"weft_closed_gone", "weft_users_gone"} <= {it.split("-")[0] for it in tables(vm)},
        "its rules",
    )
    vm.run("kill -KILL $(cat gone.pid) $(pgrep --parent $(cat gone.pid))")
    killed.wait(60)
    run = site.start("next", f"run --service next {flags} --public-port 9071 -- {SERVER} 9071")
    wait(lambda: site.passes("next"), "it passes")
    assert site.outside(9071) == 200 and send_and_close(vm, 9171, 1003)
    site.stop("next", run)


def test_address_of_mesh_discovery_is_guarded_from_its_first_use(site):
    vm = site.vm
    site.put(Kind="service-intentions", Name="notes", Sources=[{"Name": "finder", "Action": "allow"}])
    notes = site.start("notes", f"run --service notes --port 9081 --drain-timeout 0 -- {SERVER} 9081")
    wait(lambda: site.passes("notes"), "it passes")
    flags = "--user 1001 --mesh-discovery --discovery-addr 127.0.0.1:8510 --drain-timeout 0"
    finder = site.start("finder", f"run --service finder {flags} -- sleep 600")
    token = '-H "X-Consul-Token: $WEFT_HTTP_TOKEN"'
    look_up = f"curl -q -sf {token} 127.0.0.1:8510/v1/catalog/service/notes"
    (row,) = wait(lambda: json.loads(vm.run(look_up)), "it finds the service")
    assert not send_and_close(vm, row["ServicePort"], 1003)
    url = f"{row['ServiceAddress']}:{row['ServicePort']}"
    assert [status(vm, url, as_user(uid)) for uid in (1001, 1003)] == [200, 0]
    site.stop("finder", finder)
    site.stop("notes", notes)
