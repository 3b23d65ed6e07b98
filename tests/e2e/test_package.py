"""The Debian package on booted hosts, its install, and the commands of upgrading.md."""

import contextlib
import json
import re
import shutil

import pytest

from tests.e2e import machine_secrets
from tests.e2e.package_load import APPLICATION, no_failed_call
from tests.proving import image
from tests.proving.booted_mesh import BootedMesh, each
from tests.proving.scene import DATACENTER, KEYS, PACKAGE
from tests.support.machines import nspawn_container
from tests.support.machines.debian import package
from tests.support.machines.hosts import lan
from tests.support.sources import PROJECT
from weft_cli.commands.leave import SERVER_STAYS

pytestmark = [pytest.mark.peer("go")]
INSTALL_S = 300
AS_OPERATOR = "--token-file /var/lib/weft-server/keys/management.token"
INSTALL = f"""\
# s1 s2 s3 vm1 vm2
apt-get install --yes ./weft-standalone_*.deb
# s1
weft join --init 10.0.0.1 --datacenter east
weft intention create web orders {AS_OPERATOR}
# s2 s3
ssh s1 weft join-token create --server {AS_OPERATOR} | \
weft join --as-server 10.0.0.1 --token-file /dev/stdin
# vm1
ssh s1 weft join-token create --node "$(hostname)" --service orders {AS_OPERATOR} | \
weft join 10.0.0.1 --token-file /dev/stdin
systemd-run --unit orders python3 -m http.server --bind 127.0.0.1 --directory /usr/share/weft 9001
weft enable orders --port 9001 --unit orders
# vm2
ssh s1 weft join-token create --node "$(hostname)" --service web {AS_OPERATOR} | \
weft join 10.0.0.1 --token-file /dev/stdin
weft enable web --upstream orders=9002
curl --fail http://127.0.0.1:9002/
"""
"""The manual's way to install, without an operator's machine. A comment names the machines that type."""


def block(page, heading):
    text = (PROJECT / "docs/operating" / page).read_text()
    return re.search(rf"^## {heading}\n.*?^```sh\n(.*?)^```", text, re.M | re.S)[1].replace("|\n ", "|")


@contextlib.contextmanager
def hosts(make):
    nspawn_container.require()
    with image.folder() as folder, lan(folder) as network:
        make(folder / "tree")
        yield BootedMesh(network, folder / "tree", vms=("vm1", "vm2"))


def with_only_the_file(tree):
    image.make_fresh(tree)
    for each_tree in (tree, image.on_debian_13(tree)):
        shutil.copy(package(), each_tree / "root")


def type_line(mesh, line, names):
    """The hosts have no sshd, so the test carries what `ssh` would print."""
    remote = re.fullmatch(r"ssh (\w+) (.*?) (\| .*)", line)

    def at(name):
        here = mesh.machine(name)
        if not remote:
            return here.run(line, timeout_s=INSTALL_S)
        printed = mesh.machine(remote[1]).run(here.run(f"echo {remote[2]}"))  # the local shell expands it
        return here.run(f"printf '{printed}' {remote[3]}", timeout_s=INSTALL_S)

    return each(at, names)


def install_as_documented(mesh):
    """Returns what each command prints on each machine."""
    outputs = []
    for line in INSTALL.splitlines():
        if line.startswith("#"):
            names = line.split()[1:]
        else:
            outputs += type_line(mesh, line, names)
    return outputs


def left_after_purge(host):
    host.run("apt-get purge --yes weft", timeout_s=INSTALL_S)
    look = """
        find /etc /opt /run /usr /var -name '*weft*' ! -name weft-.service.d
        systemctl list-units --quiet --plain --state=loaded,failed 'weft-*'
        grep -ls '^/opt/wef[t]' /proc/[0-9]*/cmdline || true
    """
    return host.run(look).splitlines()


def assert_web_obtains_no_other_identity_and_changes_no_rule(mesh):
    assert not any(server.path(f"{KEYS}/services.token").exists() for server in mesh.servers)
    found = machine_secrets.outcomes(mesh.front, mesh.servers[0])
    print(f"{len(found['forbidden'])} forbidden calls")
    assert [f"{status}: {call}" for status, call in found["forbidden"] if status != 403] == []
    assert (set(found["rightful"]), found["leaf"]) == ({200}, ["web"])


def test_documented_install_works_and_purge_leaves_nothing():
    with hosts(with_only_the_file) as mesh:
        for name in ("s2", "vm2"):  # the agent's node gets the lower-case name, and the server's keeps this
            mesh.machine(name).run(f"hostname {name.upper()}")
        outputs = install_as_documented(mesh)
        assert len(outputs) <= 15
        assert "examples/" in outputs[-1] and "monitoring/" in outputs[-1]
        assert_web_obtains_no_other_identity_and_changes_no_rule(mesh)
        mesh.front.write("management.token", mesh.servers[0].run(f"cat {KEYS}/management.token"))
        mesh.until(lambda: not mesh.ailments(), "three servers vote, and doctor is content")
        version, form = mesh.front.run("weft --version 2>&1").removeprefix("weft ").splitlines()
        assert form.endswith("compiled")
        members = mesh.weft("members 2>&1")
        assert members.count(version) == members.count("east") == 5
        assert (
            mesh.front.run("find /etc/systemd -type f -name 'weft-*' ! -name '*.conf'; dpkg --verify weft")
            == ""
        )
        repeats = {"s1": "join --init 10.0.0.1", "s2": "join --as-server 10.0.0.1", "vm1": "join 10.0.0.1"}
        for name, typed in (repeats | {"vm2": "enable web --upstream orders=9002"}).items():
            assert mesh.machine(name).run(f"weft {typed}").endswith("\nunchanged\n")
        (warning,) = re.findall("^warning: .*", mesh.back.run("weft join 10.0.0.1 10.0.0.2:1 2>&1"), re.M)
        assert "10.0.0.2:1 does not answer" in warning
        assert mesh.back.run("weft leave 2>&1") == "This machine has left the cluster.\n"
        assert mesh.servers[0].run("weft leave 2>&1") == f"{SERVER_STAYS}\nunchanged\n"
        assert each(left_after_purge, mesh.hosts) == [[]] * 5


def behind(mesh):
    said = "".join(mesh.weft(f"{it} 2>&1", at=mesh.servers[0]) for it in ("members", "proxies"))
    return {name for it in re.findall("(.*) (?:is|are) behind", said) for name in it.split(", ")}


def start_shop(mesh):
    """`orders` runs on both VMs. Its caller runs on the first server, with a sidecar that can reload."""
    mesh.weft("intention create web orders")
    for vm in mesh.vms:
        mesh.start(vm, "orders", APPLICATION)
        mesh.admit(vm, "orders")
        vm.run("weft enable orders --port 9001")
    proxy = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9002}]}
    web = {"Name": "web", "Port": 9000, "Connect": {"SidecarService": {"Proxy": proxy}}}
    caller = mesh.servers[0]
    caller.write(
        "/etc/weft/sidecars/web.credential", mesh.put("/v1/agent/service/register?credential", web, caller)
    )
    caller.run("systemctl enable --now weft-sidecar@web")
    mesh.until(lambda: caller.run("curl --fail 127.0.0.1:9002"), "web calls orders")
    return caller


def restart(mesh, vm):
    for unit in ("weft-agent", "weft-service@orders"):
        vm.run(f"systemctl restart {unit}")
        mesh.until(lambda: len(json.loads(mesh.get("/v1/health/connect/orders?passing"))) == 2, "both serve")


@pytest.mark.long
def test_an_upgrade_and_a_rollback_under_load_fail_no_call():
    with hosts(image.make_released) as mesh:
        mesh.form()
        caller = start_shop(mesh)
        with no_failed_call(caller):
            assert mesh.front.path(PACKAGE).exists()
            previous = mesh.back.run("weft --version")
            folder = mesh.back.run("ls /opt/weft/versions").strip()
            for host in mesh.hosts:
                host.run(block("upgrading.md", "Prepare"), timeout_s=INSTALL_S)
            assert len(behind(mesh)) == 8
            leader = mesh.leader()
            for server in sorted(mesh.servers, key=lambda it: it is leader):
                mesh.restart_server(server)
            for vm in mesh.vms:
                restart(mesh, vm)
            caller.run("systemctl reload weft-sidecar@web")
            mesh.until(lambda: not behind(mesh), "all run the new version")

            roll_back = block("upgrading.md", "Roll back").replace("VERSION", folder)
            mesh.back.run(roll_back)
            restart(mesh, mesh.back)
            assert mesh.back.run("weft --version") == previous
            mesh.until(
                lambda: ["vm1" in it for it in behind(mesh)] == [True] * 2, "vm1 and its sidecar are behind"
            )
            caller.run(roll_back)
            caller.run("systemctl reload weft-sidecar@web")
            caller.run("WEFT_NO_RELOAD=1 dpkg-reconfigure weft")  # `behind` needs today's command line there
            mesh.until(lambda: f"{DATACENTER}/s1/web" in behind(mesh), "a reload follows the link")

        mesh.front.power_off()
        mesh.front.power_on()
        mesh.until(
            lambda: mesh.front.run("systemctl is-active weft-service@orders"), "the units stay enabled"
        )
        assert each(left_after_purge, mesh.hosts) == [[]] * 5


@pytest.mark.long
def test_an_upgrade_restarts_no_application_and_fails_no_call():
    """`web` calls `orders` at an agent, beside a server, and under `weft run`."""

    def serve():
        return len(json.loads(mesh.get("/v1/health/connect/orders?passing"))) == len(homes)

    def processes():
        return [home.run("systemctl show -p MainPID -p NRestarts orders") for home in homes]

    with hosts(image.make_released) as mesh:
        mesh.form()
        first = mesh.servers[0]
        caller = mesh.front
        homes = mesh.back, first, caller
        orders = "orders --port 9001 --unit orders"
        units = {mesh.back: orders, first: orders, caller: "web --upstream orders=9002"}
        for host in homes:
            mesh.admit(host, "orders")
        mesh.admit(caller, "web")
        mesh.weft("intention create web orders")
        for host in homes[:2]:
            mesh.start(host, "orders", APPLICATION)
        run = "weft run --service orders --port 9001"
        mesh.start(caller, "orders", f"{run} -- {APPLICATION}")
        for host, typed in units.items():
            host.run(f"weft enable {typed}")
        mesh.until(serve, "all instances serve")
        before = processes()
        with no_failed_call(caller):
            for host in mesh.hosts:
                host.run(block("upgrading.md", "Prepare"), timeout_s=INSTALL_S)
            leader = mesh.leader()
            for server in sorted(mesh.servers, key=lambda candidate: candidate is leader):
                mesh.restart_server(server)
            for vm in mesh.vms:
                vm.run("systemctl restart weft-agent")
            for host, typed in units.items():
                host.run(f"systemctl reload weft-service@{typed.split()[0]}")

            # A restart makes each of them tell the servers of its instances again.
            mesh.restart_server(first)
            each(lambda vm: vm.run("systemctl restart weft-agent"), mesh.vms)
            for host in homes[:2]:
                mesh.until(serve, "all instances serve")
                host.run("systemctl restart weft-service@orders")
            mesh.until(serve, "the units start by their stored secrets")
            assert processes() == before


@pytest.mark.long
def test_mesh_discovery_and_a_redirect_fail_no_call_in_an_upgrade_and_a_rollback():
    """Each round calls the address that the view names, and the real one, where nothing listens.

    Like any client of an agent, it keeps the last address while that restarts.
    """
    look_up = "curl --silent --max-time 20 127.0.0.1:8510/v1/health/service/orders?passing"
    pick = """import json, sys; print("{Address}:{Port}".format(**json.load(sys.stdin)[0]["Service"]))"""

    def reload_all():
        for host, name in ((mesh.back, "orders"), (caller, "web")):
            host.run("touch agent-away; sleep 1; systemctl restart weft-agent; rm agent-away")
            host.run(f"systemctl reload weft-service@{name}")

    def version_of_proxy():
        return caller.run("cat /proc/$(systemctl show --value -p MainPID weft-service@web)/cmdline")

    with hosts(image.make_released) as mesh:
        mesh.form()
        caller = mesh.front
        mesh.weft("intention create web orders")
        mesh.admit(mesh.back, "orders")
        mesh.start(mesh.back, "orders", APPLICATION)
        mesh.back.run("weft enable orders --port 9001 --unit orders")
        mesh.admit(caller, "web")
        caller.run("weft enable web --mesh-discovery --discovery-addr 127.0.0.1:8510")
        caller.run("weft redirect on web --user nobody")
        folder = caller.run("ls /opt/weft/versions").strip()
        application = mesh.back.run("systemctl show -p MainPID orders")
        found = f"[ -e agent-away ] || {look_up} | python3 -c '{pick}' >address; cat address"
        urls = f'{mesh.back.address}:9001 --output /dev/null "$({found})"'
        with no_failed_call(caller, urls, "runuser -u nobody --"):
            for host in mesh.vms:
                host.run(block("upgrading.md", "Prepare"), timeout_s=INSTALL_S)
            reload_all()
            assert f"/{folder}/" not in version_of_proxy()
            for host in mesh.vms:
                host.run(block("upgrading.md", "Roll back").replace("VERSION", folder))
            reload_all()
            assert f"/{folder}/" in version_of_proxy()
        assert mesh.back.run("systemctl show -p MainPID orders") == application
