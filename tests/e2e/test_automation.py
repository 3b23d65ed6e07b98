"""The Ansible role and the cloud-init file of examples/, on booted hosts of Debian 12 and 13."""

import hashlib
import json
import re
import shutil

import pytest

from tests.e2e.package_load import APPLICATION, no_failed_call
from tests.e2e.ssh_hosts import ssh_hosts
from tests.proving.scene import KEYS
from tests.support.machines.debian import archive, next_version, package, released_package
from tests.support.real_processes.released import PREVIOUS_RELEASE
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft.protocol import releases

pytestmark = [pytest.mark.long, pytest.mark.peer("ansible-playbook")]
RELEASES = {"s1": 13, "s2": 12, "s3": 13, "vm1": 12, "vm2": 13}
PLAY = "ansible-playbook -v -i inventory.yml site.yml"
HOME = "cut -d '' -f 1 /proc/$(systemctl show --value -p MainPID 'weft-service@*')/cmdline"


@pytest.fixture
def playbook(tmp_path):
    return shutil.copytree(PROJECT / "examples/ansible", tmp_path / "ansible")


def play(site, playbook, flags=""):
    """Returns the number of changes on each host that had some."""
    said = site.control(f"cd {playbook} && {PLAY} -e weft_package={package()} {flags}")
    assert not re.search(r"weft(-server)?-join\.|SecretID", said)
    recap = re.findall(r"^(\w+) +: ok=\d+ +changed=(\d+)", said, re.M)
    assert recap
    return {name: int(count) for name, count in recap if int(count)}


def edit(playbook, old, new):
    inventory = playbook / "inventory.yml"
    inventory.write_text(inventory.read_text().replace(old, new))


def operator(site, typed):
    return site["s2"].run(f"weft {typed} --token-file {KEYS}/management.token 2>&1")


def processes(site):
    """The first grep also fails if some process ends while it reads, so the second decides."""
    return [host.run("grep -ls '^/opt/wef[t]' /proc/[0-9]*/cmdline | grep .") for host in site.values()]


def has_three_voters(site):
    return json.loads(operator(site, "operator autopilot state --format json"))["FailureTolerance"] == 1


def test_ansible_role_idempotently_builds_updates_and_repairs_cluster(playbook):
    with ssh_hosts(RELEASES) as site:
        site["vm1"].run(f"systemd-run {APPLICATION} && systemd-run {APPLICATION.replace('9001', '9003')}")
        edit(playbook, "{ansible_host: 10.0.0.2}", "{ansible_host: 10.0.0.2, weft_node_name: S2.corp}")
        edit(playbook, "10.0.0.4\n", "10.0.0.4\n      weft_node_name: VM1.corp\n")
        assert play(site, playbook).keys() == RELEASES.keys()
        assert {"s2-corp", "vm1-corp", "east"} <= set(operator(site, "members").split())
        edit(playbook, "VM1.corp", "renamed")  # a machine that has joined keeps its name
        eventually(lambda: has_three_voters(site), "three servers vote")
        with no_failed_call(site["vm2"]):
            before = processes(site)
            assert play(site, playbook) == {}
            assert processes(site) == before

            edit(playbook, "orders=9002", "orders=9002 --upstream stock=9004")
            edit(playbook, "orders.service", "orders.service --tag v2\n        stock: --port 9003")
            edit(playbook, "orders}", "orders}\n      - {source: web, destination: stock}")
            assert play(site, playbook) == {"s3": 1, "vm1": 3, "vm2": 1}
            site["vm2"].run("curl --fail 127.0.0.1:9004")
            assert processes(site)[-1] == before[-1]

            site.rebuild("s1")
            assert play(site, playbook, "--limit s1").keys() == {"s1"}
            eventually(lambda: has_three_voters(site), "s1 votes again", 120, despite=AssertionError)
        operator(site, "intention create --deny web stock")  # an incident, and nobody may call it any more
        said = site.control(f"cd {playbook} && {PLAY} -e weft_package={package()} --limit s3")
        assert "the deny of web => stock" in said and "changed=0" in said
        assert "web deny stock" in " ".join(operator(site, "intention read web stock").split())
        edit(playbook, "\n        stock: --port 9003", "\n      weft_disabled_services: [stock]")
        assert [play(site, playbook, "--limit vm1") for _ in range(2)] == [{"vm1": 2}, {}]
        lists = json.loads(operator(site, "machine list --format json"))
        assert {machine["Node"]: machine["Services"] for machine in lists if machine["Services"]} == {
            "vm1-corp": ["orders"],
            "vm2": ["web"],
        }
        agents_join = site["s2"].run(f"cat {KEYS}/agents.join").strip()
        assert not any(agents_join in site[vm].run("cat /etc/weft/join-token") for vm in ("vm1", "vm2"))
        site.rebuild("vm2")
        play(site, playbook, "--limit vm2")
        site["vm2"].run("curl --fail 127.0.0.1:9002 && { weft doctor; test $? = 7; }")  # it has no token


def test_ansible_role_upgrades_from_release_under_load(playbook):
    with ssh_hosts(dict.fromkeys(RELEASES, 12)) as site:
        for host in site.values():
            shutil.copy(released_package(PREVIOUS_RELEASE), host.path("/root/old.deb"))
            host.run("dpkg --install old.deb")
        caller = site["s1"]
        caller.run("weft join --init 10.0.0.1")
        for name in ("s2", "s3"):
            site[name].write("servers.join", caller.run(f"cat {KEYS}/servers.join"))
            site[name].run("weft join --as-server 10.0.0.1 --token-file servers.join")
        for name in ("vm1", "vm2"):
            create = f"weft join-token create --node {name} --service orders"
            site[name].write("vm.join", caller.run(f"{create} --token-file {KEYS}/management.token"))
            site[name].run(f"weft join 10.0.0.1 --token-file vm.join && systemd-run {APPLICATION}")
            site[name].run("weft enable orders --port 9001")
        operator(site, "intention create web orders")
        proxy = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9002}]}
        web = {"Name": "web", "Port": 9000, "Connect": {"SidecarService": {"Proxy": proxy}}}
        caller.write("/etc/weft/sidecars/web.json", json.dumps(web))
        caller.run(
            "cd /etc/weft/sidecars && weft services register --credential web.credential web.json "
            f"--token-file {KEYS}/management.token && systemctl enable --now weft-sidecar@web"
        )
        edit(playbook, "web: --upstream orders=9002 --unit web", "orders: --port 9001 --unit orders")
        eventually(lambda: has_three_voters(site), "three servers vote")
        with no_failed_call(caller):
            play(site, playbook)
        version = caller.run("weft --version").split()[1]
        assert [operator(site, it).count(version) for it in ("members", "proxies")] == [5, 3]


def test_ansible_role_moves_between_versions_with_and_without_apt(playbook):
    def versions():
        return [it.run(HOME).split("/")[4] for it in (site["vm1"], site["vm2"])]

    edit(playbook, "    s2: {ansible_host: 10.0.0.2}\n    s3: {ansible_host: 10.0.0.3}\n", "")
    edit(playbook, "10.0.0.4", "10.0.0.2")
    edit(playbook, "10.0.0.5", "10.0.0.3")
    today = f"-e weft_archive={archive()}"
    newer = f"-e weft_archive={next_version()}/weft.tgz -e weft_package={next_version()}/weft.deb"
    with ssh_hosts(dict.fromkeys(("s1", "vm1", "vm2"), 12)) as site:
        site["vm1"].run(f"systemd-run --unit orders {APPLICATION}")
        site["vm2"].run("rm /usr/bin/apt-get")
        play(site, playbook, today)
        with no_failed_call(site["vm2"]):  # each service has one instance, so only a hot restart passes
            assert play(site, playbook, today) == {}
            before = versions()
            play(site, playbook, newer)
            assert all(".next" in it for it in versions())
            play(site, playbook, today)
            assert versions() == before
        edit(playbook, " --unit orders.service", "")
        play(site, playbook, f"--limit vm1 -e weft_package={released_package(PREVIOUS_RELEASE)}")
        assert versions()[0].startswith(releases.PREVIOUS_RELEASE)
        eventually(lambda: site["vm2"].run("curl --fail 127.0.0.1:9002"), "a call", despite=AssertionError)


def test_cloud_init_joins_machine_and_is_idempotent():
    with ssh_hosts({"s2": 12, "vm2": 13}) as site:
        server, vm = site.values()
        shutil.copy(package(), server.path("/srv/weft.deb"))
        server.run(f"dpkg --install /srv/weft.deb && weft join --init 10.0.0.1 && systemd-run {APPLICATION}")
        server.run("systemd-run python3 -m http.server --directory /srv 80")
        operator(site, "enable orders --port 9001")
        operator(site, "intention create web orders")
        made = operator(site, "join-token create --node-prefix vm --reusable --service web")
        words = {
            "PACKAGE_URL": "http://10.0.0.1/weft.deb",
            "PACKAGE_SHA256": hashlib.sha256(package().read_bytes()).hexdigest(),
            "SERVERS": "10.0.0.1",
            "JOIN_TOKEN": re.search(r"weft-join\S+", made)[0],
        }
        text = (PROJECT / "examples/cloud-init.yaml").read_text()
        vm.write(
            "/var/lib/cloud/seed/nocloud/user-data", re.sub("|".join(words), lambda it: words[it[0]], text)
        )
        for run in range(2):
            vm.write(
                "/var/lib/cloud/seed/nocloud/meta-data", f"instance-id: run-{run}\nlocal-hostname: vm2\n"
            )
            stages = ("init --local", "init", "modules --mode config", "modules --mode final")
            vm.run("; ".join(f"cloud-init {it}" for it in stages), timeout_s=300)
            said = vm.run("cat /var/log/cloud-init-output.log")
            assert said.splitlines().count("unchanged") == 2 * run, said
            vm.run("curl --fail 127.0.0.1:9002 && cloud-init clean && rm -rf /run/cloud-init")
