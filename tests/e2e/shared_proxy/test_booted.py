"""Shared proxies under systemd, from the package."""

import json
import re
import time
from contextlib import suppress
from pathlib import Path

import pytest

from bench import procfs
from tests.e2e.package_load import APPLICATION, no_failed_call
from tests.e2e.test_package import INSTALL_S, block, hosts
from tests.proving import image

pytestmark = [pytest.mark.long, pytest.mark.peer("go")]


def machine_mb(host):
    """Of the processes in Weft's units."""
    inside = host.run("readlink /proc/1/ns/pid").strip()
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_wefts = re.search(r"/weft-[^/]*\.service$", (process / "cgroup").read_text(), re.M)
            if is_wefts and str((process / "ns/pid").readlink()) == inside:
                pids.append(int(process.name))
    return procfs.machine_mb(pids)


def main_process(host, unit):
    return host.run(f"cat /proc/$(systemctl show --value -p MainPID {unit})/comm").strip()


def test_ten_services_take_little_memory_and_outlast_a_kill_and_a_reboot():
    def answers():
        urls = " ".join(f"127.0.0.1:{9100 + number} -o /dev/null" for number in range(len(names)))
        return vm.run(
            f"curl --silent --parallel --max-time 30 --write-out '%{{http_code}} ' {urls} 2>/dev/null",
            check=False,
        ).split()

    def await_all():
        mesh.until(lambda: answers() == ["200"] * len(names), "all serve")

    with hosts(image.make) as mesh:
        mesh.form()
        vm = mesh.front
        mesh.start(vm, "application", APPLICATION)
        names, sizes = [], {}
        for count in (1, 10):
            while (number := len(names)) < count:
                names.append(name := f"app{number}")
                mesh.admit(vm, name)
                mesh.weft(f"intention create {name} {name}")
                vm.run(f"weft enable {name} --port 9001 --upstream {name}={9100 + number}")
            await_all()
            time.sleep(25)
            sizes[count] = machine_mb(vm)
        print(f"{sizes[1]:.0f} MB with one service, {sizes[10]:.0f} MB with ten")
        assert sizes[10] - sizes[1] < 9 * 2

        for signal, is_cut_off in (("KILL", False), ("STOP", False), ("KILL", True)):
            if is_cut_off:
                for server in mesh.servers:
                    server.run("systemctl stop weft-server")
            began = time.monotonic()
            vm.run(f"systemctl kill --signal={signal} weft-proxy@main")
            first = answers()
            await_all()
            print(f"{signal}, cut off: {is_cut_off}; {time.monotonic() - began:.1f} s; first {first}")
        vm.reboot()
        mesh.start(vm, "application", APPLICATION)
        await_all()
        assert {main_process(vm, f"weft-service@{name}") for name in names} == {"sh"}


def test_service_of_the_last_release_moves_in_and_is_rolled_back_without_a_failed_call():
    def places():
        return [
            main_process(host, f"weft-service@{typed.split()[0]}") == "sh" for host, typed in units.items()
        ]

    with hosts(image.make_released) as mesh:
        mesh.form()
        units = {mesh.back: "orders --port 9001 --unit orders", mesh.front: "web --upstream orders=9002"}
        mesh.weft("intention create web orders")
        mesh.start(mesh.back, "orders", APPLICATION)
        for host, typed in units.items():
            mesh.admit(host, typed.split()[0])
            host.run(f"weft enable {typed}")
        folder = mesh.back.run("ls /opt/weft/versions").strip()
        with no_failed_call(mesh.front):
            for host, typed in units.items():
                host.run(block("upgrading.md", "Prepare"), timeout_s=INSTALL_S)
                assert host.run(f"weft enable {typed}").endswith("unchanged\n")
            assert places() == [False] * 2
            for proxy in ("main", "none", "main"):
                for host, typed in units.items():
                    host.run(f"weft enable {typed.split()[0]} --proxy {proxy}")
                assert places() == [proxy == "main"] * 2
            for host, typed in units.items():
                host.run(block("upgrading.md", "Roll back").replace("VERSION", folder))
                host.run(f"systemctl reload weft-service@{typed.split()[0]}")
            assert places() == [False] * 2
        for host, typed in units.items():
            host.run(f"systemctl restart weft-service@{typed.split()[0]}")
        mesh.until(
            lambda: json.loads(mesh.get("/v1/health/connect/orders?passing")), "the old release starts"
        )
        mesh.until(lambda: mesh.front.run("curl --fail 127.0.0.1:9002"), "web calls orders")
