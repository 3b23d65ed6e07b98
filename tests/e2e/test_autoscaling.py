"""A group of ephemeral VMs on booted hosts, with the default time-outs. No operator acts after the set-up."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from tests.e2e.package_load import APPLICATION, no_failed_call
from tests.e2e.test_monitoring import CONFIG, MAKE_TOKEN, ROOT, RULES, values
from tests.proving import image
from tests.support.machines import nspawn_container
from tests.support.machines.debian import base_tree, link_tree, with_packages, with_weft
from tests.support.machines.hosts import lan
from tests.support.plugins import external_programs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.peer("prometheus"), pytest.mark.peer("curl")]

WAIT_S = 420
GENERATIONS = (("vm-1", "vm-2"), ("vm-1", "vm-2"), ("vm-1", "vm-3"), ("vm-1", "vm-2"))
APPLICATION_UNIT = f"""
[Unit]
Before=weft-service@orders.service weft-sidecar@fixed.service
[Service]
ExecStart=/usr/bin/{APPLICATION}
[Install]
WantedBy=multi-user.target
"""


class AutoscalingGroup:
    """Three servers, and `front`, whose service web calls the group's orders. It also runs Prometheus."""

    def __init__(self, network, tree):
        self._network, self._tree, self.vms = network, tree, {}
        self.servers = [network.host(f"s{number}") for number in (1, 2, 3)]
        self.front = network.host("front")
        self._start_servers()
        self._join_token = self.operator(
            "join-token create --node-prefix vm- --reusable --ttl 24h --service orders"
        )
        self.operator("intention create web orders")
        self._start_front()

    def _start_servers(self):
        first, *others = self.servers
        start = "weft server --data-dir data --snapshot-dir snapshots --bind"
        first.start(f"{start} {first.address} --init")
        first.run("until test -e data/keys/agents.join; do sleep 0.2; done", timeout_s=WAIT_S)
        for host in others:
            host.write("/root/join", first.run("cat data/keys/servers.join"))
            host.start(f"{start} {host.address} --join-file join")
        state = "operator autopilot state --format json"
        wait(lambda: json.loads(self.operator(state))["FailureTolerance"] == 1, "three voters")

    def _start_front(self):
        first, front = self.servers[0], self.front
        front.write("/root/join", self.operator("join-token create --node front --service web"))
        front.start(f"weft agent --data-dir data --join-token-file join --server {first.address}")
        front.start("weft sidecar --service web --upstream orders=9002")
        made = first.run(f"{ROOT} {MAKE_TOKEN} --format json")
        front.write("/root/metrics.token", re.search(r'"SecretID": *"(.*?)"', made)[1])
        front.write("/root/ca.pem", first.run("cat data/keys/ca.pem"))
        front.write("/root/rules.yml", RULES)
        front.write("/root/prometheus.yml", CONFIG)
        front.start(f"{external_programs.require('prometheus')} --config.file=prometheus.yml")

    def operator(self, typed, **terms):
        return self.servers[0].run(f"{ROOT} weft {typed}", **terms)

    def launch(self, name, label=""):
        """Boots a new machine at a new address. `label` is the test's name for it."""
        vm = self.vms[name] = self._network.host(label or name, self._tree)
        vm.write("/root/join", self._join_token)
        vm.write("/etc/systemd/system/orders.service", APPLICATION_UNIT, 0o644)
        return vm

    def set_up(self, name):
        """As examples/cloud-init.yaml does."""
        join = f"weft join {self.servers[0].address} --ephemeral --node-name {name} --token-file join"
        enable = "weft enable orders --port 9001"
        self.vms[name].run(f"systemctl enable --now orders && {join} && {enable}", timeout_s=WAIT_S)

    def nodes(self):
        """The address of each VM in the catalog."""
        rows = json.loads(self.operator("catalog nodes --format json"))
        return {it["Node"]: it["Address"] for it in rows if it["Node"].startswith("vm-")}

    def await_group(self, *names):
        """Waits until the catalog has these machines and no others, and each answers calls."""
        wanted = {name: self.vms[name].address for name in names}
        wait(lambda: self.nodes() == wanted, f"the nodes are {wanted}")
        self.await_calls(*names)

    def await_calls(self, *names):
        for name in names:
            vm = self.vms[name]
            vm.write("/srv/address", vm.address, 0o644)
            call = "curl --silent --max-time 10 127.0.0.1:9002/address"
            wait(lambda vm=vm, call=call: self.front.run(call) == vm.address, f"{name} answers")

    def query(self, expression, label):
        return values(SimpleNamespace(watcher=self.front), expression, label)

    def await_quiet(self):
        nodes = {"front", *self.nodes()}
        wait(lambda: self.query('up{job="weft-sidecar"}', "node").keys() == nodes, "each sidecar is scraped")
        wait(lambda: not self.query("ALERTS or up == 0", "instance"), "no alert is pending")
        assert not self.query("consul_rpc_rate_limit_exceeded > 0", "limit_type")  # the dead are not slow
        assert not self.query('max_over_time(ALERTS{alertstate="firing"}[1h])', "alertname")
        print(wait(lambda: self.operator("doctor 2>&1"), "doctor finds no problem"))


def wait(condition, what):
    found = eventually(condition, what, WAIT_S, despite=AssertionError)
    print(time.strftime("%T"), what)
    return found


def membership(vm):
    return json.loads(vm.run("curl --silent 127.0.0.1:8500/v1/agent/membership"))


@pytest.fixture
def site():
    nspawn_container.require()
    with image.folder() as folder, lan(folder) as network:
        link_tree(with_weft(with_packages(base_tree(), ["curl"])), tree := folder / "debian")
        for unit in image.IDLE_UNITS:
            (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")
        yield AutoscalingGroup(network, tree)


def test_group_is_replaced_three_times_without_notice_and_leaves_no_trace(site):
    for generation, names in enumerate(GENERATIONS):
        for vm in site.vms.values():
            vm.power_off()
        for name in names:
            site.launch(name, f"{name}-{generation}")
        with ThreadPoolExecutor() as pool:
            list(pool.map(site.set_up, names))
        site.await_calls(*names)
    assert "vm-3" in site.nodes()  # its name has not come up again, so it must time out

    with no_failed_call(site.front):
        site.vms["vm-1"].run("systemctl stop weft-agent")  # its sidecar serves on, and keeps the node
        site.await_group("vm-1", "vm-2")
        site.vms["vm-1"].run("systemctl start weft-agent")
    site.await_quiet()


def test_shutdown_reboot_and_returning_original_cost_no_call(site):
    for name in "vm-1", "vm-2":
        site.launch(name)
        site.set_up(name)
    site.await_group("vm-1", "vm-2")
    vm = site.vms["vm-1"]
    # This sidecar has no token, and so depends on its first credential.
    register = "weft services register --name orders --id fixed --port 9001 --sidecar"
    vm.run(f"mkdir -p /etc/weft/sidecars && {register} --credential /etc/weft/sidecars/fixed.credential")
    vm.run("systemctl enable --now weft-sidecar@fixed")

    with no_failed_call(site.front):
        vm.run("systemctl restart weft-agent")
        vm.shut_down()
        site.await_group("vm-2")
        vm.power_on()
        site.await_group("vm-1", "vm-2")
        wait(lambda: "vm-1/fixed" in str(site.query("up == 1", "instance")), "the first credential works")

    original = site.vms["vm-2"]
    original.cut()
    site.launch("vm-2", "successor")
    site.set_up("vm-2")
    site.await_group("vm-1", "vm-2")
    site.front.run("rm enough statuses")
    with no_failed_call(site.front):
        original.heal()
        wait(lambda: membership(original)["State"] == "removed", "the original is refused")
        refusal = original.run(f"{register} --credential second", check=False)
        assert "has joined already" in refusal
        site.await_group("vm-1", "vm-2")
        original.shut_down()
    assert membership(site.vms["vm-2"])["State"] == "joined"
    site.await_quiet()
