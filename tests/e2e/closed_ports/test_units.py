"""`weft enable` closes ports under systemd, from the package."""

import contextlib
import json
import re
import shutil
import subprocess

import pytest

from tests.e2e.closed_ports import frameworks
from tests.e2e.closed_ports.small_site import as_user, never_connects, send_and_close, status, tables, wait
from tests.e2e.package_load import no_failed_call
from tests.e2e.test_package import INSTALL_S, block
from tests.proving import image
from tests.support.machines import debian, nspawn_container
from tests.support.machines.hosts import lan
from tests.support.real_processes.released import PREVIOUS_RELEASE
from tests.support.refusals import id_in

pytestmark = pytest.mark.long
KEYS = "/var/lib/weft-server/keys"
UNIT = (
    "[Service]\nUser=www-data\nExecStart={}\nSuccessExitStatus=143\n[Install]\nWantedBy=multi-user.target\n"
)
SERVER = "/usr/bin/python3 -m http.server --directory /srv"
WWW_DATA = 33


@contextlib.contextmanager
def machine(install, *folders):
    """Yields a booted server whose tree has these folders in /opt, and a stranger."""
    nspawn_container.require()
    with image.folder() as folder, lan(folder) as network:
        debian.link_tree(install(debian.with_packages(debian.base_tree(), ["curl"])), folder / "tree")
        shutil.copy(debian.package(), folder / "tree/root")
        for source in folders:
            subprocess.run(["cp", "--archive", "--link", source, folder / "tree/opt"], check=True)
        vm = network.host("vm", folder / "tree")
        vm.run(f"weft join --init {vm.address}", timeout_s=INSTALL_S)
        yield vm, network.host("stranger")


def operator(vm, typed, **how):
    return vm.run(f"WEFT_HTTP_TOKEN_FILE={KEYS}/management.token weft {typed}", **how)


def install_application(vm, name, command):
    vm.write(f"/etc/systemd/system/{name}.service", UNIT.format(command), 0o644)
    operator(vm, f"machine add vm {name}")
    operator(vm, f"intention create {name} {name}")


def set_mode(vm, service, mode):
    for entry in (
        {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True},
        {"Kind": "service-defaults", "Name": service, "MutualTLSMode": mode},
    ):
        vm.write("/root/entry.json", json.dumps(entry))
        if "--accept" in (said := operator(vm, "config write entry.json", check=mode == "strict")):
            operator(vm, f"config write entry.json --accept {id_in(said)}")  # it was permissive once before


@pytest.mark.peer("go", "npm", "mvn")
def test_unedited_frameworks_stay_closed_through_crashes_reloads_and_a_reboot():
    def await_all():
        for name, port in ports.items():
            url = f"127.0.0.1:{port + 10000}"
            wait(lambda url=url: status(vm, url, as_user(WWW_DATA)) == 200, f"{name} serves the mesh")

    ports = frameworks.PORTS
    built = frameworks.built()
    with machine(debian.with_weft, built) as (vm, stranger):
        with never_connects(stranger, vm.address, *ports.values()):
            for name, command in frameworks.commands(f"/opt/{built.name}").items():
                install_application(vm, name, command)
                flags = f"--port {ports[name]} --upstream {name}={ports[name] + 10000} --unit {name}"
                assert "closed to other machines" in vm.run(f"weft enable {name} {flags} 2>&1")
                vm.run(f"systemctl enable --now {name}", timeout_s=INSTALL_S)
            await_all()
            assert status(vm, "127.0.0.1:13000", as_user(1003)) == 0
            wait(
                lambda: "pass --upstream-user 1003" in vm.run("journalctl -u weft-service@express"), "its log"
            )
            for typed in (
                "systemctl kill --signal=KILL weft-proxy@main",
                "systemctl reload weft-service@express",
                "systemctl start nftables && systemctl reload nftables",
                "systemctl kill --signal=KILL weft-ports",
            ):
                vm.run(typed)
                assert not send_and_close(vm, 13000, 1003)
                await_all()
                wait(lambda: len(tables(vm)) == 4, f"all tables are there after: {typed}")
            vm.run("systemctl enable nftables")
            vm.reboot()
            await_all()
            assert not send_and_close(vm, 13000, 1003)
            said = operator(vm, "doctor", check=False)
            assert "the closed port 3000 has refused" in said and "bypass" not in said

        set_mode(vm, "go", "permissive")
        with no_failed_call(stranger, f"{vm.address}:8090"):
            vm.run("systemctl restart weft-ports && systemctl reload weft-service@go")
        set_mode(vm, "go", "strict")
        assert status(stranger, f"{vm.address}:8090") == 0

        for name, port in ports.items():
            if accept := id_in(vm.run(f"weft disable {name}", check=False)):
                vm.run(f"weft disable {name} --accept {accept}")
            assert status(stranger, f"{vm.address}:{port}") == 200
        assert tables(vm) == []
        assert vm.run("find /etc /run -name '*weft-ports*' ! -path '/run/systemd/*'") == ""


def test_port_in_use_stays_open_through_an_upgrade_until_doctors_command_closes_it():
    flags = "--port 9001 --upstream shop=9101 --unit shop"
    with machine(lambda tree: debian.with_release(tree, PREVIOUS_RELEASE)) as (vm, stranger):
        folder = vm.run("ls /opt/weft/versions").strip()
        install_application(vm, "shop", f"{SERVER} 9001")
        vm.run(f"weft enable shop {flags} && systemctl enable --now shop", timeout_s=INSTALL_S)
        with no_failed_call(stranger, f"{vm.address}:9001"):
            vm.run(block("upgrading.md", "Prepare"), timeout_s=INSTALL_S)
            assert "vm/shop-9001 listens on 0.0.0.0:9001" in operator(vm, "config check-upgrade")
            vm.run("systemctl reload weft-service@shop")
            vm.run(f"weft enable shop {flags}")  # it writes this release's drop-in
            assert vm.run(f"weft enable shop {flags}").endswith("unchanged\n")
            vm.run("systemctl restart weft-service@shop")
            wait(
                lambda: status(vm, "127.0.0.1:9101", as_user(1003)) == 200, "it serves the mesh, for any user"
            )
            operator(vm, "machine add vm twin")
            assert id_in(vm.run("weft enable twin --port 9001", check=False))
        vm.run(re.search("on vm: (weft enable shop .*)", operator(vm, "doctor", check=False))[1])

        with never_connects(stranger, vm.address, 9001):
            assert vm.run(f"weft enable shop {flags}").endswith("unchanged\n")
            with no_failed_call(vm, "127.0.0.1:9101"):
                vm.run(block("upgrading.md", "Roll back").replace("VERSION", folder))
                vm.run("systemctl reload weft-service@shop")
