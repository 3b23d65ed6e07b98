"""`weft join`, `enable`, `disable` and `leave` on a machine with systemd: set up, and nothing left."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.booted_server import KEYS, OTHER_NAME_SERVER, SERVER_TOML, join, operator, weft
from tests.support.machines.nspawn_container import Booted
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft_cli.commands.leave import SERVER_STAYS

pytestmark = [pytest.mark.peer("systemd-nspawn"), pytest.mark.peer("debootstrap")]
APPLICATION = "/usr/bin/python3 -m http.server --bind 127.0.0.1 9001"
TOKEN = "from json import load; from sys import stdin; print(load(stdin)['SecretID'])"
CALL = "from urllib.request import urlopen; print(urlopen('http://127.0.0.1:9004', timeout=10).status)"
ASK = """
import sys
from urllib.request import Request, urlopen
print(urlopen(Request(sys.argv[1], headers={"X-Consul-Token": sys.stdin.read()}), timeout=60).read().decode())
"""
GATEWAY = "weft-gateway@.service"
PROXIES = ("weft-service@shop", "weft-service@web", "weft-gateway@ingress")


@pytest.fixture(scope="module")
def machine(weft_tree: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Booted]:
    """With a server of its own, which in earnest is elsewhere."""
    there = Booted(weft_tree, tmp_path_factory.mktemp("booted") / "nspawn.log")
    try:
        there.run("sh", "-c", "cd /etc/systemd/system && rm weft-agent* weft-*@*")
        there.write("/etc/weft/server.toml", SERVER_TOML)
        there.start("weft-server")
        eventually(lambda: there.run("ls", f"{KEYS}/agents.join", check=False), "the cluster stands")
        yield there
    finally:
        there.close()


@pytest.fixture(scope="module")
def joined(machine: Booted) -> Booted:
    assert "has joined" in join(machine, "shop", "web")
    return machine


def test_weft_join_starts_agent_and_joins_cluster(joined: Booted) -> None:
    assert joined.shows("weft-agent", "ActiveState") == "active"
    assert "vm1" in operator(joined, "members")


@pytest.mark.long
def test_a_service_is_enabled_restarted_and_disabled(joined: Booted) -> None:
    made = operator(joined, "acl token create --service-identity orders --format json")
    token = joined.run("python3", "-c", TOKEN, stdin=made)
    joined.write("/root/orders.token", token, "0600")
    assert "Enabled: orders" in weft(joined, "enable orders --port 9001 --token-file /root/orders.token")
    joined.run("systemd-run", "--quiet", "--unit=orders", *APPLICATION.split())

    def passing() -> bool:
        return "passing" in operator(joined, "catalog instances orders")

    eventually(passing, "the service is in the mesh")
    joined.run("systemctl", "restart", "weft-agent")
    joined.run("systemctl", "restart", "weft-service@orders")
    eventually(passing, "it is in the mesh again")
    assert weft(joined, "disable orders") == "Disabled: orders"
    eventually(lambda: "orders" not in operator(joined, "catalog services"), "the agent tells the server")


def test_listed_service_moves_to_its_local_secret_without_a_restart(joined: Booted) -> None:
    made = operator(joined, "acl token create --service-identity listed --format json")
    weft(joined, f"enable listed --token {joined.run('python3', '-c', TOKEN, stdin=made)}")
    before = joined.shows("weft-service@listed", "MainPID")
    operator(joined, "machine add vm1 listed")
    assert "unchanged" not in weft(joined, "enable listed")
    assert "unchanged" in weft(joined, "enable listed")
    assert joined.shows("weft-service@listed", "MainPID") == before
    assert joined.run("cat", "/etc/weft/services/listed.token") == weft(joined, "machine token listed")
    joined.run("systemctl", "restart", "weft-service@listed")
    weft(joined, "machine token listed --user nobody")  # `weft leave` must remove it
    assert weft(joined, "disable listed") == "Disabled: listed"


def test_special_characters_in_upstream_survive_systemd_quoting(joined: Booted) -> None:
    upstream = "billing=/run/weft-service/odd/\"$HOME'`%n#;\\"
    made = operator(joined, "acl token create --service-identity odd --format json")
    token = joined.run("python3", "-c", TOKEN, stdin=made)
    joined.run("/opt/weft/bin/weft", "enable", "odd", "--upstream", upstream, "--token", token)
    try:
        variables = joined.run("cat", f"/proc/{joined.shows('weft-service@odd', 'MainPID')}/environ")
        assert f"WEFT_UPSTREAM={upstream}" in variables.split("\0")
    finally:
        weft(joined, "disable odd")


def test_systemd_resolved_resolves_mesh_names_alongside_other_dns_server(joined: Booted) -> None:
    (drop_in,) = re.findall(r"```ini\n(.*?)```", (PROJECT / "docs/reference/dns.md").read_text(), re.S)
    made = operator(joined, "acl token create --service-identity names --format json")
    joined.write("/etc/weft/dns.token", joined.run("python3", "-c", TOKEN, stdin=made), "0600")
    drop_in += "LoadCredential=dns:/etc/weft/dns.token\nEnvironment=WEFT_DNS_TOKEN_FILE=%d/dns\n"
    joined.write("/etc/systemd/system/weft-agent.service.d/override.conf", drop_in)
    joined.write("/etc/systemd/resolved.conf.d/other.conf", "[Resolve]\nDNS=127.0.0.1:5300\n")
    joined.write("/root/names.py", OTHER_NAME_SERVER)
    joined.run("systemd-run", "--quiet", "python3", "/root/names.py")
    joined.run("systemctl", "daemon-reload")
    joined.run("systemctl", "restart", "systemd-resolved")
    joined.run("systemctl", "restart", "weft-agent")

    def found(name: str) -> str:
        return joined.run("resolvectl", "query", "-4", "--cache=no", name, check=False)

    try:
        eventually(lambda: "127.0.0.1" in found("vm1.node.consul"), "the agent answers")
        eventually(lambda: "192.0.2.7" in found("www.example.org"), "the other server answers")
        assert "127.0.0.1" in found("vm1.node.consul")
    finally:
        joined.run("rm", "-r", "/etc/weft/dns.token", "/etc/systemd/system/weft-agent.service.d")
        joined.run("systemctl", "daemon-reload")


def test_weft_enable_reports_why_systemd_unit_failed_to_start(joined: Booted) -> None:
    said = joined.run("sh", "-c", "/opt/weft/bin/weft enable orders --token anonymous 2>&1", check=False)
    assert "lacks permission 'service:write'" in said.splitlines()[-1]
    assert joined.shows("weft-service@orders", "ActiveState") == "inactive"


@pytest.fixture(scope="module")
def serving(joined: Booted) -> Booted:
    """`web` calls `shop`, and an ingress gateway runs as docs/operating/gateways.md says."""
    operator(joined, "intention create --allow web shop")
    joined.run("systemd-run", "--quiet", "--unit=shop", *APPLICATION.replace("9001", "9003").split())
    for typed in ("shop --port 9003", "web --upstream shop=9004"):
        weft(joined, f"enable {typed}")
    joined.write(f"/etc/systemd/system/{GATEWAY}", (PROJECT / "systemd" / GATEWAY).read_text())
    operator(joined, "machine add vm1 --gateway api")
    weft(joined, "machine token --gateway api --out /etc/weft/gateways/ingress.token")
    joined.write("/etc/weft/gateways/ingress.env", "WEFT_API=true\n")
    joined.run("systemctl", "enable", "--now", "weft-gateway@ingress")
    eventually(lambda: is_whole(joined), "the mesh is whole")
    return joined


def is_called(machine: Booted) -> bool:
    return machine.run("python3", "-c", CALL, check=False) == "200"


def is_whole(machine: Booted) -> bool:
    passing = all("passing" in operator(machine, f"catalog instances {it}") for it in ("shop", "api-gateway"))
    return passing and operator(machine, "proxies").count("synced") == len(PROXIES) and is_called(machine)


def start_server(machine: Booted) -> None:
    machine.start("weft-server")
    eventually(lambda: is_whole(machine), "the mesh is whole again")


def test_rerunning_weft_enable_with_bad_options_leaves_sidecar_running(serving: Booted) -> None:
    before = serving.shows("weft-service@web", "MainPID")
    for mistake in ("--token unknown", "--token anonymous", "--upstream other=8500"):
        assert weft(serving, f"enable web --upstream shop=9004 {mistake} 2>&1 || true").endswith(
            "nothing has changed"
        )
    assert serving.shows("weft-service@web", "MainPID") == before


def test_rerunning_weft_enable_applies_new_settings_without_unit_restart(serving: Booted) -> None:
    before, usual = serving.shows("weft-service@web", "MainPID"), "enable web --upstream shop=9004"
    more = f"{usual} --upstream stock@west=9005 --meta 'a=b c'"
    assert [weft(serving, more).endswith("unchanged") for _ in range(2)] == [False, True]
    assert serving.run("ss", "-Hlnt", "sport = 9005") and is_called(serving)
    serving.run("cp", f"{KEYS}/management.token", "/etc/weft/services/web.token")
    said = weft(serving, "doctor --http-addr 127.0.0.1:9500 || true")
    assert re.search("weft-service@web on vm1 .* a management token", said)
    assert "its local secret" in weft(serving, f"{usual} --token-file {KEYS}/management.token 2>&1")
    assert "a management token" not in weft(serving, "doctor --http-addr 127.0.0.1:9500 || true")
    assert not serving.run("ss", "-Hlnt", "sport = 9005") and is_called(serving)
    assert weft(serving, usual).endswith("unchanged")
    assert serving.shows("weft-service@web", "MainPID") == before
    assert "port 9004 is in use" in weft(serving, "enable shop --port 9003 --upstream web=9004 2>&1 || true")


def test_service_moves_out_of_the_shared_proxy_and_back_with_its_log_and_status(serving: Booted) -> None:
    def main_process() -> str:
        return serving.run("cat", f"/proc/{serving.shows('weft-service@web', 'MainPID')}/comm")

    def log() -> str:
        return serving.run("journalctl", "-o", "cat", "-u", "weft-service@web")

    usual = "enable web --upstream shop=9004"
    listener = serving.run("ss", "-Hlnte", "sport = 9004").split("ino:")[1].split()[0]
    assert main_process() == "sh" and '"in service"' in log() and "svc/shop" not in log()
    said = weft(serving, f"{usual} --upstream shop=/run/weft-service/web/shop 2>&1 || true")
    assert said.endswith("nothing has changed") and main_process() == "sh"
    assert "unchanged" not in weft(serving, "enable web --proxy none")
    assert main_process() != "sh" and is_called(serving) and weft(serving, usual).endswith("unchanged")
    before = serving.shows("weft-service@web", "MainPID")
    weft(serving, f"{usual} --upstream bills=/run/weft-service/web/bills")
    assert "cannot listen on unix:/usr/x" in weft(serving, f"{usual} --upstream bills=/usr/x 2>&1 || true")
    assert serving.shows("weft-service@web", "MainPID") == before
    assert "a Unix socket" in weft(serving, "enable web --proxy main 2>&1 || true")
    assert [weft(serving, f"{usual} --proxy main").endswith("unchanged") for _ in range(2)] == [False, True]
    assert main_process() == "sh" and is_called(serving)
    eventually(lambda: serving.shows("weft-service@web", "StatusText") == "in service", "systemd hears it")
    proxy = serving.shows("weft-proxy@main", "MainPID")
    serving.run("systemctl", "kill", "--signal=KILL", "weft-proxy@main")
    eventually(lambda: serving.shows("weft-proxy@main", "MainPID") not in (proxy, "0"), "it starts again")
    eventually(lambda: is_whole(serving), "the mesh is whole again")
    assert f"ino:{listener} " in serving.run("ss", "-Hlnte", "sport = 9004")


@pytest.mark.long
def test_connections_wait_while_the_callers_unit_restarts(serving: Booted) -> None:
    def listener() -> list[str]:
        return re.findall(r"ino:\d+", serving.run("ss", "-Hlnte", "sport = 9004"))

    before = listener()
    for command in ("restart", "reload", "restart", "kill --signal=KILL"):
        supervisor = serving.shows("weft-service@web", "MainPID")
        serving.run("systemctl", *command.split(), "weft-service@web")
        eventually(lambda old=supervisor: serving.shows("weft-service@web", "MainPID") != old, "it has ended")
        eventually(lambda: is_whole(serving), "calls work again")
        assert listener() == before != [], command
    serving.run("systemctl", "stop", "weft-service@web")
    assert not listener()
    serving.start("weft-service@web")
    eventually(lambda: is_whole(serving), "the mesh is whole again")


@pytest.mark.long
def test_unix_upstream_admits_only_the_group_of_the_unit(serving: Booted) -> None:
    path = "/run/weft-service/web/orders.sock"
    enable = f"enable web --upstream orders={path} 2>&1"
    connect = f"import socket; print(socket.socket(socket.AF_UNIX).connect_ex('{path}'))"

    def errors() -> list[str]:
        users = ("www-data", "nobody")
        return [serving.run("runuser", "-u", it, "--", "python3", "-c", connect) for it in users]

    assert "only root can use" in weft(serving, enable)
    assert errors() == ["13", "13"]
    manual = (PROJECT / "docs/operating/sidecars.md").read_text()
    (steps,) = re.findall(r"```sh\n(mkdir.*?)weft enable", manual, re.S)
    serving.run("sh", "-ec", steps + "systemctl restart weft-service@web")
    try:
        assert errors() == ["0", "13"]
        assert "only root" not in weft(serving, enable)
        parent = ("stat", "--format=%i", "/run/weft-service")  # which containers mount
        inode = serving.run(*parent)
        pid = serving.shows("weft-service@web", "MainPID")
        serving.run("systemctl", "kill", "--signal=KILL", "weft-service@web")
        eventually(lambda: serving.shows("weft-service@web", "MainPID") != pid, "it has died")
        eventually(lambda: errors() == ["0", "13"], "the next sidecar listens")
        assert serving.run(*parent) == inode
    finally:
        serving.run("rm", "/etc/systemd/system/weft-service@web.service.d/group.conf")
        serving.run("rmdir", "--ignore-fail-on-non-empty", "/etc/systemd/system/weft-service@web.service.d")
        weft(serving, "enable web --upstream shop=9004")
        serving.run("sh", "-ec", "systemctl daemon-reload; systemctl restart weft-service@web")


@pytest.mark.long
def test_port_of_mesh_discovery_outlives_the_unit_the_agent_and_the_server(joined: Booted) -> None:
    def token(service: str) -> str:
        made = operator(joined, f"acl token create --service-identity {service} --format json")
        return joined.run("python3", "-c", TOKEN, stdin=made).strip()

    def get(url: str) -> str:
        return joined.run("python3", "-c", ASK, url, stdin=own, check=False)

    def found() -> list[str]:
        rows = json.loads(get("http://127.0.0.1:8510/v1/health/service/stock?passing&cached") or "[]")
        return ["{Address}:{Port}".format(**row["Service"]) for row in rows]

    def holds() -> None:
        eventually(lambda: "Directory listing" in get(f"http://{address}/"), "the address leads to stock")
        assert eventually(found, "the view answers") == [address]

    own = token("cart")
    enable = f"enable cart --token {own} --mesh-discovery --discovery-addr 8510"
    operator(joined, "intention create cart stock")
    joined.run("systemd-run", "--quiet", "--unit=stock", *APPLICATION.replace("9001", "9011").split())
    try:
        weft(joined, f"enable stock --port 9011 --token {token('stock')}")
        weft(joined, enable)
        (address,) = eventually(found, "the view names stock")
        assert not address.endswith(":9011") and "unchanged" in weft(joined, enable)
        for words in ("reload weft-service@cart", "restart weft-service@cart", "restart weft-agent"):
            joined.run("systemctl", *words.split())
            holds()
        for words in ("stop weft-server", "reload weft-service@cart", "restart weft-service@cart"):
            joined.run("systemctl", *words.split())
            holds()
    finally:
        joined.run("systemctl", "start", "weft-server")
        joined.run("systemctl", "stop", "stock")
        weft(joined, "disable cart || true")  # it fails until the server is back
        weft(joined, "disable stock || true")


@pytest.mark.parametrize("event", ["listed again", pytest.param("lost data", marks=pytest.mark.long)])
def test_units_get_new_local_secrets_by_themselves(serving: Booted, event: str) -> None:
    files = ("services/shop", "services/web", "gateways/ingress")

    def stored() -> set[str]:
        return {serving.run("cat", f"/etc/weft/{name}.token") for name in files}

    before = stored()
    application = serving.shows("shop", "MainPID")
    if event == "listed again":
        operator(serving, "machine remove vm1 shop web --gateway api")
    else:
        serving.run("sh", "-ec", "systemctl stop weft-agent; rm -r /var/lib/private/weft-agent")
        join(serving)
    operator(serving, "machine add vm1 shop web --gateway api")
    eventually(lambda: not stored() & before, "each unit has a new secret")
    eventually(lambda: is_whole(serving), "the mesh is whole again")
    assert serving.shows("shop", "MainPID") == application


def test_services_and_gateways_restart_while_the_servers_are_down(serving: Booted) -> None:
    serving.run("systemctl", "stop", "weft-server")
    weft(serving, "enable web --proxy other")
    serving.run("systemctl", "restart", *PROXIES)
    assert is_called(serving)
    serving.run("systemctl", "restart", "weft-agent", *PROXIES)  # as at a reboot: the agent forgets tokens
    assert is_called(serving)
    start_server(serving)


def test_sidecars_follow_server_port_change_without_restart(serving: Booted) -> None:
    def processes() -> list[str]:
        pids = [serving.shows(unit, "MainPID") for unit in (*PROXIES, "weft-proxy@main")]
        return [serving.run("cat", f"/proc/{pid}/task/{pid}/children") for pid in pids]

    before = processes()
    serving.run("systemctl", "stop", "weft-server")
    serving.write("/etc/weft/server.toml", f"{SERVER_TOML}grpc_port = 9502\n")
    start_server(serving)
    assert processes() == before


def test_service_stopped_during_server_outage_is_deregistered_later(serving: Booted) -> None:
    serving.run("systemctl", "stop", "weft-server")
    serving.run("systemctl", "stop", "weft-service@web")
    serving.start("weft-server")
    eventually(lambda: "web" not in operator(serving, "catalog services"), "the agent tells the server")


def left_behind(machine: Booted) -> list[str]:
    look = (
        "find /etc /var/lib /run -xdev -path '*weft*' 2>/dev/null; systemctl list-units -q --plain 'weft-*'"
    )
    left = machine.run("sh", "-c", look, check=False).splitlines()
    stays = ("server", "weft-secrets.", "/dpkg/")  # the machine's server wants weft-secrets.path too
    return [line for line in left if not any(part in line for part in stays) and line != "/etc/weft"]


def test_leave_removes_local_files_node_and_tokens(serving: Booted) -> None:
    assert weft(serving, "leave 2>&1") == SERVER_STAYS
    assert left_behind(serving) == []
    for listing in ("catalog nodes", "operator agents", "acl token list"):
        assert "vm1" not in operator(serving, listing)


def test_leave_works_while_agent_and_servers_are_down(machine: Booted) -> None:
    machine.write("/root/vm1.join", operator(machine, "join-token create --node-prefix vm"), "0600")
    weft(machine, "join 127.0.0.1 --token-file /root/vm1.join --node-name vm1")
    machine.run("systemctl", "stop", "weft-agent", "weft-server")
    assert weft(machine, "leave 2>&1; echo $?").endswith("weft operator remove-agent vm1\n1")
    assert left_behind(machine) == ["/etc/weft/leaving.json"]
    machine.start("weft-server")
    assert "vm1" in operator(machine, "operator agents")
    assert weft(machine, "leave 2>&1") == SERVER_STAYS
    assert left_behind(machine) == []
    assert "vm1" not in operator(machine, "operator agents")
