"""Two instances of a service under the shipped units, on a booted machine that is also the only server."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.booted_server import KEYS, SERVER_TOML, join, operator, weft
from tests.support.machines.nspawn_container import Booted
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.peer("systemd-nspawn"), pytest.mark.peer("debootstrap")]
APPLICATION = """
[Service]
ExecStart=/usr/bin/python3 -m http.server --bind 127.0.0.1 900%i
Restart=always
[Install]
WantedBy=multi-user.target
"""
BOTH = {"orders-9001", "orders-9002"}
FURTHER = "weft-service@orders@orders-9002"
LINES = 80_000  # with much free space, journald allows up to six times its 10,000
TOKEN = f"--token-file {KEYS}/management.token"


@pytest.fixture(scope="module")
def machine(weft_tree: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Booted]:
    there = Booted(weft_tree, tmp_path_factory.mktemp("booted") / "nspawn.log", weft_tree.with_name("disk"))
    try:
        there.write("/etc/weft/server.toml", SERVER_TOML)
        there.run("systemctl", "enable", "--now", "weft-server")
        eventually(lambda: there.run("ls", f"{KEYS}/agents.join", check=False), "the cluster stands")
        join(there, "orders")
        there.write("/etc/systemd/system/orders@.service", APPLICATION)
        there.run("systemctl", "enable", "--now", "orders@1", "orders@2")
        weft(there, "enable orders --port 9001 --unit orders@1")
        weft(there, "enable orders --port 9002 --unit orders@2")
        await_serving(there, BOTH)
        yield there
    finally:
        there.close()


def reader(kind: str) -> str:
    """A script that prints orders' rows: the applications' for `service`, the sidecars' for `connect`."""
    return f"""
from urllib.request import Request, urlopen
token = open('{KEYS}/management.token').read().strip()
request = Request('http://127.0.0.1:9500/v1/health/{kind}/orders', headers={{'X-Consul-Token': token}})
print(urlopen(request, timeout=10).read().decode())
"""


def health(machine: Booted) -> dict[str, bool]:
    """Whether each registered instance of orders passes its checks, by id."""
    script = reader("connect")
    return {
        row["Service"]["Proxy"]["DestinationServiceID"]: {it["Status"] for it in row["Checks"]} == {"passing"}
        for row in json.loads(machine.run("python3", "-c", script, check=False) or "[]")
    }


def await_serving(machine: Booted, ids: set[str]) -> None:
    eventually(lambda: health(machine) == {it: it in ids for it in BOTH}, f"only {ids} are in service")


def test_further_instance_restarts_and_reloads_alone(machine: Booted) -> None:
    before = machine.shows("weft-service@orders", "MainPID")
    for words in (("restart", "orders@2"), ("restart", FURTHER), ("reload", FURTHER)):
        machine.run("systemctl", *words)
        weft(machine, "unit await-service orders --id orders-9002")
        await_serving(machine, BOTH)
    assert weft(machine, "enable orders --port 9002 --unit orders@2").endswith("\nunchanged")
    assert machine.shows("weft-service@orders", "MainPID") == before


def versions_in(text: str) -> list[str | None]:
    rows = (row["Service"] for line in text.splitlines() for row in json.loads(line))
    return [row["Meta"].get("version") for row in rows if row["ID"].startswith("orders-9002")]


def test_version_changes_between_the_old_process_and_the_new_one(machine: Booted) -> None:
    def now() -> list[str | None]:
        return versions_in(machine.run("python3", "/srv/rows.py"))

    machine.write("/srv/rows.py", reader("service") + reader("connect"))
    hooks = "".join(
        f"{when}=-sh -c 'python3 /srv/rows.py >/srv/{when}'\n" for when in ("ExecStopPost", "ExecStartPre")
    )
    machine.write("/etc/systemd/system/orders@2.service.d/rows.conf", f"[Service]\n{hooks}")
    machine.run("systemctl", "daemon-reload")
    weft(machine, "enable orders --id orders-9002 --version 1.4.2")
    for words in (("start", "orders@2"), ("restart", FURTHER), ("reload", FURTHER)):
        machine.run("systemctl", *words)
        await_serving(machine, BOTH)
        assert now() == [None, None]
    machine.run("systemctl", "restart", "orders@2")
    weft(machine, "unit await-service orders")
    assert versions_in(machine.run("cat", "/srv/ExecStopPost")) == [None, None]
    assert versions_in(machine.run("cat", "/srv/ExecStartPre")) == ["1.4.2"] * 2
    assert weft(machine, "enable orders --port 9002 --unit orders@2").endswith("\nunchanged")
    machine.run("systemctl", "reload", FURTHER)
    assert now() == ["1.4.2"] * 2

    weft(machine, "enable orders --id orders-9002 --version 1.4.3")
    machine.run("systemctl", "kill", "--signal=KILL", "orders@2")
    eventually(lambda: now() == ["1.4.3"] * 2, "a start after a crash counts")

    machine.run("systemctl", "stop", "weft-server")
    weft(machine, "enable orders --id orders-9002 --version 1.4.4")
    machine.run("systemctl", "restart", "orders@2")
    machine.run("systemctl", "start", "weft-server")
    await_serving(machine, BOTH)
    eventually(lambda: now() == ["1.4.4"] * 2, "the catalog catches up after an outage")


def test_gate_fails_a_hotfix_that_a_leftover_default_subset_excludes(machine: Booted) -> None:
    def deploy(number: int, version: str) -> str:
        weft(machine, f"enable orders --id orders-900{number} --version {version}")
        machine.run("systemctl", "restart", f"orders@{number}")
        return weft(machine, f"unit await-service orders --id orders-900{number} 2>&1; echo exit $?")

    def status() -> str:
        return machine.shows(FURTHER, "StatusText")

    assert deploy(1, "v1") == "exit 0"
    subsets = {"v1": {"Filter": "Service.Meta.version == v1"}}
    resolver = {"Kind": "service-resolver", "Name": "orders", "DefaultSubset": "v1", "Subsets": subsets}
    machine.write("/root/resolver.json", json.dumps(resolver))
    operator(machine, "config write /root/resolver.json")
    assert deploy(2, "v2") == "orders-9002 is healthy, but gets no calls: no route leads to it\nexit 0"
    assert status() == "healthy, but gets no calls: no route leads to it"
    assert operator(machine, "catalog instances orders").count("none: no route leads to it") == 1
    said = deploy(1, "v2")
    assert "calls to orders go to subset v1 of orders" in said and said.endswith("exit 1")
    operator(machine, "config delete service-resolver orders")
    eventually(lambda: status() == "in service", "the status follows the routes")
    weft(machine, "unit await-service orders")


def test_restart_after_a_crash_skips_the_wait(machine: Booted) -> None:
    before = machine.shows("orders@1", "MainPID")
    machine.run("systemctl", "kill", "--signal=KILL", "orders@1")
    eventually(lambda: machine.shows("orders@1", "MainPID") not in (before, "0"), "it restarts")
    assert machine.shows("weft-upstreams@orders", "Result") == "exec-condition"
    await_serving(machine, BOTH)


@pytest.mark.parametrize(("flag", "left"), [("--service orders-9002", {"orders-9001"}), ("", set())])
def test_maintenance_lasts_through_a_reboot(machine: Booted, flag: str, left: set[str]) -> None:
    weft(machine, f"maint --enable {flag} --reason 'bad disk' {TOKEN}")
    machine.reboot()
    weft(machine, "unit await-service orders")
    assert "bad disk" in weft(machine, f"maint {TOKEN}")
    await_serving(machine, left)
    weft(machine, f"maint --disable {flag} {TOKEN}")
    await_serving(machine, BOTH)


def test_journal_keeps_a_flood_of_lines(machine: Booted) -> None:
    machine.write("/etc/weft/sidecars/flood.credential", "")
    flood = (
        f"[Service]\nExecStart=\nExecStart=sh -c 'seq {LINES}; exec sleep infinity'\nType=exec\nWatchdogSec=0"
    )
    machine.write("/etc/systemd/system/weft-sidecar@flood.service.d/flood.conf", flood)
    machine.start("weft-sidecar@flood")
    last = ("journalctl", "-o", "cat", "-n", "1", "-u", "weft-sidecar@flood")
    eventually(lambda: machine.run(*last) == str(LINES), "the last line arrives")
    machine.run("systemctl", "stop", "weft-sidecar@flood")


def test_disable_removes_only_the_named_instance_even_in_maintenance(machine: Booted) -> None:
    weft(machine, f"maint --enable --service orders-9001 {TOKEN}")
    weft(machine, "disable orders --id orders-9001")
    eventually(lambda: health(machine) == {"orders-9002": True}, "the other instance stays")
    weft(machine, "disable orders")
    eventually(lambda: "orders" not in operator(machine, "catalog services"), "the service is gone")
    assert not machine.run(
        "find", "/etc/systemd", "/etc/weft", "-name", "weft-*orders*", "-o", "-name", "*.env"
    )
