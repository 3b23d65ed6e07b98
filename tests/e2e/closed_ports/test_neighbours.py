"""Closed ports beside the real ufw, firewalld and Docker."""

import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.closed_ports.small_site import (
    as_user,
    never_connects,
    send_and_close,
    site_in,
    status,
    tables,
    wait,
)
from tests.e2e.closed_ports.test_units import SERVER, WWW_DATA, install_application, machine, set_mode
from tests.e2e.test_package import INSTALL_S
from tests.support.machines import debian, docker_daemon

pytestmark = pytest.mark.long
# How each starts and lets both ports in, how it reloads, and how it stops.
FIREWALLS = {
    "ufw": (
        "ufw allow 9001/tcp && ufw allow 9002/tcp && ufw --force enable",
        ("ufw reload", "systemctl restart ufw"),
        "ufw disable",
    ),
    "firewalld": (
        "firewall-offline-cmd --add-port=9001-9002/tcp && systemctl enable --now firewalld",
        ("firewall-cmd --reload", "firewall-cmd --complete-reload", "systemctl restart firewalld"),
        "systemctl disable --now firewalld",
    ),
}


def test_ports_stay_closed_while_ufw_and_firewalld_start_reload_and_stop():
    def install(tree):
        return debian.with_weft(debian.with_packages(tree, list(FIREWALLS)))

    def check(step, *, is_filtering):
        print(step)
        wait(lambda: status(vm, "127.0.0.1:9101", as_user(WWW_DATA)) == 200, "it serves the mesh")
        assert not send_and_close(vm, 9101, 1003) and len(tables(vm)) == 4
        wait(lambda: status(stranger, f"{vm.address}:9002") == 200, "another program's port is open")
        wait(
            lambda: (status(stranger, f"{vm.address}:9003") == 0) == is_filtering, "the firewall has its say"
        )

    with machine(install) as (vm, stranger):
        vm.run("systemctl disable --now firewalld")
        for name, port in ("shop", 9001), ("allowed", 9002), ("filtered", 9003):
            install_application(vm, name, f"{SERVER} {port}")
        vm.run("weft enable shop --port 9001 --upstream shop=9101 --unit shop")
        vm.run("systemctl enable --now shop allowed filtered", timeout_s=INSTALL_S)
        for start, reloads, stop in FIREWALLS.values():
            with never_connects(stranger, vm.address, 9001):
                for typed in (start, *reloads):
                    vm.run(typed)
                    check(typed, is_filtering=True)
            set_mode(vm, "shop", "permissive")
            wait(lambda: status(stranger, f"{vm.address}:9001") == 200, "permissive mode opens it")
            set_mode(vm, "shop", "strict")
            with never_connects(stranger, vm.address, 9001):
                vm.run(stop)
                check(stop, is_filtering=False)


@pytest.mark.peer("nft", "curl", "dockerd")
def test_port_that_docker_publishes_is_closed_also_across_its_restart(tmp_path):
    docker_daemon.require()
    with (
        site_in(tmp_path) as site,
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        closing(docker_daemon.Engine(Path(folder), site.vm.in_network())) as engine,
    ):
        vm = site.vm
        docker_daemon.add_base(engine)
        site.put(Kind="service-intentions", Name="shop", Sources=[{"Name": "shop", "Action": "allow"}])
        site.stranger.start(f"{sys.executable} -m http.server --directory /srv 8080")
        sidecar = site.start(
            "shop", "sidecar --service shop --port 8080 --upstream shop=9101 --drain-timeout 0"
        )
        wait(lambda: tables(vm), "the port is closed")
        with never_connects(site.stranger, vm.address, 8080):
            flags = (
                "--detach",
                "--name=shop",
                "--restart=always",
                "--stop-timeout=0",
                "-p",
                "8080:80",
                "-p",
                "8081:80",
            )
            engine.ask("run", *flags, docker_daemon.BASE, "python3", "-m", "http.server", "80")
            for step in (lambda: None), engine.restart:
                step()
                wait(lambda: status(vm, "127.0.0.1:9101") == 200, "it serves the mesh")
                assert site.outside(8081) == 200
                calls_out = f"import socket; socket.create_connection(('{site.stranger.address}', 8080), 5)"
                engine.ask("exec", "shop", "python3", "-c", calls_out)
        site.put(Kind="service-defaults", Name="shop", MutualTLSMode="permissive")
        wait(lambda: site.outside(8080) == 200, "permissive mode opens it")
        site.stop("shop", sidecar)
