"""Redirects on machines with addresses of their own: ACLs and intentions deny, and calls cross by mTLS."""

import json
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.e2e.redirect.application import APPLICATION
from tests.support.identity.team_token import team_token
from tests.support.machines.docker_daemon import Engine
from tests.support.machines.hosts import lan
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("nft"), pytest.mark.peer("curl")]
KEYS = "/var/lib/weft/keys"
OPERATOR = f"--token-file {KEYS}/management.token"
WEB, SHOP, STRANGER = 2001, 2002, 2003
NAME, OLD_ADDRESS = "orders.virtual.consul", "10.0.0.1:8080"
REFUSED, UNRESOLVED, RESET = "exit 7", "exit 6", ("exit 7", "exit 52", "exit 55", "exit 56")  # curl's
AGENT = (
    "{ weft agent --data-dir agent --server 10.0.0.1 --join-token-file agents.join "
    "--dns-port 53 --dns-token-file team.token --dns-alias orders.shop.internal=orders "
    "& echo $! > agent.pid; wait; }"  # no exec: nsenter would stop with a stopped agent, for good
)
SESSION = """
import http.client, os, sys, time
session = http.client.HTTPConnection(sys.argv[2], timeout=60)
"".encode("idna")
os.setuid(int(sys.argv[1]))
session.connect()
session.auto_open = False
while True:
    session.request("GET", "/")
    print(session.getresponse().read().decode(), flush=True)
    time.sleep(0.1)
"""
HALF_CLOSE = f"""
import os, socket
address = socket.gethostbyname("{NAME}")
os.setuid({WEB})
with socket.create_connection((address, 80)) as caller:
    caller.sendall(b"GET /slow HTTP/1.1\\r\\nHost: orders\\r\\n\\r\\n")
    caller.shutdown(socket.SHUT_WR)
    print(caller.makefile().read())
"""
BRIDGED = f"""
ip link add eth0 type veth peer name guest netns 1
nsenter --target 1 --net ip link set guest master docker0 up
ip address add 172.17.0.9/16 dev eth0 && ip link set eth0 up && ip route add default via 172.17.0.1
setpriv --reuid {WEB} curl -qsS -m 20 http://{OLD_ADDRESS}/
"""


def call(host, uid, target=NAME):
    """The caller's service as the application saw it, "plain" outside the mesh, or curl's exit code."""
    return host.run(f"setpriv --reuid {uid} curl -qs -m 20 http://{target}/ || echo exit $?").strip()


def states(host):
    return {row["Service"]: row["State"] for row in json.loads(host.run("weft redirect list --format json"))}


def child(host, service, word):
    """The pid of a child of the service's `weft run`. A thread or another child may end meanwhile."""
    pids = host.run(f"cat /proc/$(cat {service}.pid)/task/*/children 2>&-", check=False).split()
    return next(it for it in pids if word in host.run(f"cat /proc/{it}/cmdline", check=False).split("\0"))


def run(host, service, uid, flags=""):
    return host.start(
        f"echo $$ > {service}.pid; exec weft run --token-file team.token --service {service} --redirect "
        f"--user {uid} --catch {OLD_ADDRESS}=orders --drain-timeout 1 {flags} -- sleep infinity"
    )


class Session:
    """One connection that stays open, as an SSH session does."""

    def __init__(self, host, uid, target):
        self._host, self._log = host, f"{target}.log"
        host.run(f"touch {self._log}")
        self._process = host.start(f"python session.py {uid} {target} > {self._log}")
        self.goes_on()

    def goes_on(self):
        def answers():
            assert self._process.exit_code is None, self._host.said()
            return int(self._host.run(f"wc -l < {self._log}"))

        before = answers()
        eventually(lambda: answers() > before + 1, "the session goes on")


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """Neither has a default route."""
    with lan(tmp_path_factory.mktemp("lan")) as machines:
        s1, vm = machines.host("s1"), machines.host("vm")
        for host in (s1, vm):
            host.write("/root/app.py", APPLICATION)
            host.write("/root/session.py", SESSION)
            host.write("/etc/resolv.conf", "nameserver 127.0.0.1\n", 0o644)
            host.start(f"python app.py {host.address} 22")
        s1.start("python app.py 10.0.0.1 8080")
        s1.start("weft server --data-dir /var/lib/weft --bind 10.0.0.1 --init")
        read = f"cat {KEYS}/agents.join || true"
        vm.write("/root/agents.join", eventually(lambda: s1.run(read), "the cluster stands"))
        vm.write("/root/team.token", team_token(lambda typed: s1.run(f"weft {typed} {OPERATOR}")))
        vm.start(AGENT)
        s1.start(f"weft run {OPERATOR} --service orders --port 9001 -- python app.py 127.0.0.1 9001")
        s1.run(f"weft intention create web orders {OPERATOR} && weft intention create shop orders {OPERATOR}")
        yield s1, vm


@pytest.fixture(scope="module")
def sessions(hosts):
    """They are older than the first rule. One of them goes to an address that will be caught."""
    s1, vm = hosts
    return [Session(s1, 0, "10.0.0.2:22"), Session(vm, WEB, "10.0.0.1:22"), Session(vm, WEB, OLD_ADDRESS)]


@pytest.fixture(scope="module")
def vm(hosts, sessions):
    _, vm = hosts
    run(vm, "web", WEB)
    run(vm, "shop", SHOP, "--fail-open")
    eventually(lambda: (call(vm, WEB), call(vm, SHOP)) == ("web", "shop"), "each calls as its own service")
    return vm


@pytest.fixture(autouse=True)
def _the_machine_stays_reachable(hosts, sessions):
    yield
    s1, vm = hosts
    print(vm.said()[-3000:])
    for session in sessions:
        session.goes_on()
    assert call(s1, 0, "10.0.0.2:22") == call(vm, WEB, "10.0.0.1:22") == "plain"


def test_virtual_name_legacy_name_and_legacy_address_are_redirected(vm):
    for target in (NAME, "orders.virtual.weft:9999", "orders.shop.internal:8080", OLD_ADDRESS):
        assert call(vm, WEB, target) == "web"
    assert vm.run(f"stat -c %u:%g /proc/{child(vm, 'web', 'sleep')}").strip() == f"{WEB}:{WEB}"
    assert states(vm) == {"web": "on", "shop": "on"}
    assert f"uid {WEB} go through the sidecar of web" in vm.run("weft doctor", check=False)


def test_other_users_are_not_redirected(vm):
    for uid in (STRANGER, 0):
        assert (call(vm, uid), call(vm, uid, OLD_ADDRESS)) == (REFUSED, "plain")


def test_connections_to_redirect_port_or_unknown_or_denied_service_are_reset(vm):
    for target in ("127.0.0.1:15001", "240.0.9.9", "shop.virtual.consul"):
        assert call(vm, WEB, target) in RESET


def test_a_caller_that_half_closes_gets_its_answer(vm):
    vm.write("/root/half.py", HALF_CLOSE)
    assert vm.run("python half.py").split()[-1:] == ["web"]


def test_second_redirect_for_same_user_or_service_is_rejected(vm):
    hold = "weft redirect hold --sidecar-user root"
    assert "is already redirected for web" in vm.run(
        f"{hold} --service x --user {WEB} --redirect-port 1", check=False
    )
    assert "redirected already" in vm.run(f"{hold} --service web --user {STRANGER}", check=False)
    for claim in (
        f"--user {WEB} --redirect-port 1",
        "--user 1 --redirect-port 15001",
    ):  # as after a lost race
        assert "Error" in vm.run(f"{hold} --service x {claim} --dry-run > r && nft -c -f r", check=False)
    assert "stop it first" in vm.run("weft redirect off web", check=False)


def test_redirect_reports_overlapping_network_and_missing_systemd_slice(hosts):
    s1, _ = hosts
    hold = "weft redirect hold --sidecar-user root --service x"
    assert "start the slice" in s1.run(f"{hold} --slice none.slice", check=False)
    assert "CAP_NET_ADMIN" in s1.run(f"setpriv --bounding-set -net_admin {hold} --user 1", check=False)
    s1.run("ip route add 242.0.0.0/16 dev eth0")
    assert "eth0 has a route to 242.0.0.0/16" in s1.run(f"{hold} --user 1", check=False)
    s1.run(f"weft redirect on a-b.c --user 1 --catch {OLD_ADDRESS}=x --dry-run > r && nft -c -f r")
    assert s1.run("nft list tables | sed -E '/weft_(closed|held)_orders/d'") == ""


@contextmanager
def without_sidecar(vm, service):
    """Kills it. The next one cannot start while its supervisor waits for the agent."""
    vm.run(f"kill -STOP $(cat agent.pid); kill -9 {child(vm, service, 'sidecar')}")
    try:
        eventually(
            lambda: "redirect to" not in vm.run(f"nft list table inet weft_redirect_{service}"), "no rules"
        )
        yield
    finally:
        vm.run("kill -CONT $(cat agent.pid)")


@pytest.mark.parametrize(("service", "uid", "outcome"), [("web", WEB, REFUSED), ("shop", SHOP, "plain")])
def test_redirect_without_sidecar_fails_open_or_closed_as_configured(vm, service, uid, outcome):
    virtual = vm.run(f"getent hosts {NAME}").split()[0]
    with without_sidecar(vm, service):
        assert (call(vm, uid, virtual), call(vm, uid, OLD_ADDRESS)) == (REFUSED, outcome)
    eventually(lambda: call(vm, uid, OLD_ADDRESS) == service, "the rules come back with the sidecar")


def test_traffic_is_not_redirected_to_listener_of_other_user(hosts):
    s1, _ = hosts
    s1.run("ip route flush root 240.0.0.0/4")
    hold = f"weft redirect hold --service x --user {WEB} --redirect-port 9001 --sidecar-user /root/owned"
    s1.start(f"touch owned; {hold}")
    eventually(lambda: call(s1, WEB, "240.0.0.1") == "plain", "root's listener stands for the sidecar")
    s1.run(f"chown {STRANGER} owned")
    eventually(lambda: call(s1, WEB, "240.0.0.1") == REFUSED, "it no longer does")
    assert states(s1) == {"x": "no sidecar"}


def test_redirected_calls_survive_hot_restart_of_multi_worker_sidecar(vm):
    uid, proxy = 2004, {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": 15100}}
    definition = {"Name": "web", "ID": "own", "Port": 1, "Connect": {"SidecarService": {"Proxy": proxy}}}
    vm.write("/root/own.json", json.dumps(definition))
    vm.run("weft services register --token-file team.token --credential own.credential own.json")
    sidecar = "weft sidecar --credential own.credential --state-dir own --takeover"
    old = vm.start(sidecar)
    hold = f"weft redirect hold --service own --user {uid} --sidecar-user root --redirect-port 15100"
    holder = vm.start(f"echo $$ > own.pid; exec {hold}")
    eventually(lambda: call(vm, uid) == "web", "it serves")
    vm.start(f"{sidecar} --workers 2")
    outcomes = set()
    eventually(lambda: outcomes.add(call(vm, uid)) or old.exit_code is not None, "the old sidecar has ended")
    assert outcomes | {call(vm, uid)} == {"web"}
    vm.run("kill $(cat own.pid)")
    assert holder.wait(60) == 0
    vm.run("weft redirect off own")


def test_agent_outage_breaks_dns_but_not_calls_to_known_addresses(vm):
    virtual = vm.run(f"getent hosts {NAME}").split()[0]
    vm.run("kill -9 $(cat agent.pid)")
    eventually(lambda: call(vm, WEB) == UNRESOLVED, "the agent is gone")
    assert call(vm, WEB, virtual) == call(vm, WEB, OLD_ADDRESS) == "web"
    vm.start(AGENT)
    eventually(lambda: call(vm, WEB) == "web", "names resolve again")


@pytest.mark.peer("dockerd")
def test_redirect_coexists_with_docker_rules(vm):
    with tempfile.TemporaryDirectory() as folder, closing(Engine(Path(folder), vm.in_network())):
        assert "DOCKER" in vm.run("iptables -t nat -S OUTPUT")
        assert (call(vm, WEB), call(vm, WEB, OLD_ADDRESS), call(vm, 0)) == ("web", "web", REFUSED)
        vm.write("/root/bridged.sh", BRIDGED)
        assert vm.run("unshare --net sh -e bridged.sh") == "plain"


def test_redirected_calls_survive_nftables_flush_and_killed_nft_process(vm):
    session = Session(vm, WEB, NAME)
    vm.run("nft flush ruleset")
    assert (call(vm, WEB), call(vm, STRANGER)) == ("web", REFUSED)
    vm.run(f"kill -9 {child(vm, 'web', '--interactive')}")
    eventually(
        lambda: "weft_guard_web" in vm.run("nft list tables") and call(vm, WEB) == "web", "all is back"
    )
    session.goes_on()


def test_application_is_frozen_while_its_rules_cannot_be_loaded(vm):
    application = child(vm, "web", "infinity")
    nft = vm.run("command -v nft").strip()

    def state():
        return vm.run(f"cat /proc/{application}/stat").split()[2]

    vm.run(f"mount --bind /bin/false {nft}; kill -9 {child(vm, 'web', '--interactive')}")
    try:
        eventually(lambda: state() == "T", "it is frozen")
    finally:
        vm.run(f"umount {nft}")
    eventually(lambda: state() == "S" and call(vm, WEB) == "web", "it goes on")


def test_nftables_rules_are_removed_on_stop_and_reported_by_doctor_after_kill(vm):
    vm.run("kill $(cat shop.pid); kill -9 $(cat web.pid)")
    eventually(
        lambda: vm.run("nft list tables inet") == "table inet weft_guard_web\n", "only one guard stays"
    )
    assert call(vm, WEB) == call(vm, WEB, OLD_ADDRESS) == REFUSED
    assert ": weft redirect off web" in vm.run("weft doctor", check=False)
    vm.run("weft redirect off web")
    assert vm.run("nft list tables inet; ip route show root 240.0.0.0/4") == ""
    assert call(vm, WEB, OLD_ADDRESS) == "plain"
