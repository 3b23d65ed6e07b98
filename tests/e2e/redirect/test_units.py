"""The guide's commands on a machine with systemd and systemd-resolved, through kills and a reboot."""

import json
import re
from contextlib import closing

import pytest

from tests.e2e.booted_server import KEYS, OTHER_NAME_SERVER, SERVER_TOML, join, operator
from tests.e2e.redirect.application import APPLICATION
from tests.support.machines.nspawn_container import Booted
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.peer("systemd-nspawn"), pytest.mark.peer("debootstrap")]
CALLER = """
import time, urllib.request
def call(host):
    try:
        return urllib.request.urlopen(f"http://{host}/", timeout=20).read().decode()
    except OSError as error:
        return type(getattr(error, "reason", error)).__name__
while True:
    print(*map(call, ("orders.virtual.consul", "orders.shop.internal:8080", "orders")), flush=True)
    time.sleep(0.2)
"""
UNIT = """[Service]
User=www-data
ExecStart=/usr/bin/python3 /srv/{name}.py 127.0.0.1 9001
StandardOutput=truncate:/run/{name}.log
[Install]
WantedBy=multi-user.target
"""
REFUSED = "ConnectionRefusedError"


def shell(machine, typed, check=True):
    return machine.run("sh", "-ec", f"cd /root; PATH=/opt/weft/bin:$PATH; exec 2>&1; {typed}", check=check)


def calls_end_as(machine, outcome, unit="web"):
    """Waits for calls that begin from now on."""

    def lines():
        return machine.run("cat", f"/run/{unit}.log", check=False).splitlines()

    before = len(lines()) + 1
    eventually(lambda: " ".join([outcome] * 3) in lines()[before:], f"calls of {unit} end as {outcome}")


def other_names_resolve(machine):
    return "192.0.2.7" in machine.run("getent", "ahostsv4", "www.example.org", check=False)


@pytest.fixture(scope="module")
def machine(weft_tree, tmp_path_factory):
    """The unit `twin` runs the same program as `web`, as the same user."""
    folder = tmp_path_factory.mktemp("booted")
    with closing(Booted(weft_tree, folder / "nspawn.log", folder / "disk")) as there:
        programs = {"web": CALLER, "twin": CALLER, "orders": APPLICATION, "names": OTHER_NAME_SERVER}
        for name, program in programs.items():
            there.write(f"/srv/{name}.py", program)
            there.write(f"/etc/systemd/system/{name}.service", UNIT.format(name=name))
        there.write("/etc/weft/server.toml", SERVER_TOML)
        there.write("/etc/systemd/resolved.conf.d/other.conf", "[Resolve]\nDNS=127.0.0.1:5300\n")
        shell(there, "cd /etc/systemd/system; rm weft-agent* weft-*@*; systemctl restart systemd-resolved")
        shell(there, "ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf")
        shell(there, f"systemctl enable --now weft-server {' '.join(programs)}")
        eventually(lambda: there.run("ls", f"{KEYS}/agents.join", check=False), "the cluster stands")
        join(there, "orders")
        shell(there, "weft enable orders --port 9001")
        made = operator(there, "acl token create --service-identity web --format json")
        there.write("/root/web.token", json.loads(made)["SecretID"], "0600")
        operator(there, "intention create web orders")
        guide = (PROJECT / "docs/guides/transparent-proxy.md").read_text()
        for commands in re.findall(r"```sh\n# vm1\n(.*?)```", guide, re.S):
            print(shell(there, commands))
        yield there


@pytest.fixture(autouse=True)
def _journal(machine):
    yield
    print(shell(machine, "journalctl -n 40 --no-pager; tail -n 3 /run/*.log; nft list ruleset", check=False))


def test_only_selected_systemd_unit_is_redirected(machine):
    calls_end_as(machine, "web")
    calls_end_as(machine, REFUSED, "twin")
    assert other_names_resolve(machine)
    shell(machine, "systemctl restart web systemd-resolved")
    calls_end_as(machine, "web")
    assert re.search(r"web +on +weft_web.slice +15001 +[1-9]", shell(machine, "weft redirect list"))


def test_enabling_redirect_twice_restarts_no_systemd_unit(machine):
    ask = "systemctl show -p MainPID weft-service@web weft-redirect@web"
    before = shell(machine, ask)
    assert shell(machine, "weft redirect on web") == "Redirected: web, for web.service\nunchanged"
    assert shell(machine, ask) == before


def test_redirect_recovers_after_its_systemd_units_are_killed(machine):
    shell(machine, "systemctl kill -s KILL weft-service@web weft-redirect@web")
    calls_end_as(machine, "web")
    shell(machine, "systemctl kill -s KILL weft-agent")
    assert other_names_resolve(machine)
    calls_end_as(machine, "web")


def test_hung_agent_does_not_delay_non_mesh_dns(machine):
    shell(machine, "systemctl kill -s STOP weft-agent")
    resolves = other_names_resolve(machine)
    shell(machine, "systemctl kill -s CONT weft-agent")
    assert resolves


def test_stopped_redirect_refuses_calls_and_doctor_reports_it(machine):
    shell(machine, "systemctl stop weft-redirect@web")
    calls_end_as(machine, REFUSED)
    assert "systemctl restart weft-redirect@web" in shell(machine, "weft doctor", check=False)


def test_redirect_survives_reboot(machine):
    machine.reboot()
    calls_end_as(machine, "web")
    assert other_names_resolve(machine)


def test_per_user_redirect_covers_all_systemd_units_of_user_until_disabled(machine):
    shell(machine, "weft redirect on web --user www-data")
    calls_end_as(machine, "web", "twin")
    shell(machine, "weft redirect off web")
    tables = "nft list tables | sed -E '/weft_(closed|held)_units/d'"  # those close the port of orders
    assert shell(machine, f"{tables}; ip route; find /etc -path '*weft*redirect*'") == ""
    assert machine.shows("weft-service@web", "ActiveState") == "active"


def test_leave_removes_redirect_rules_files_and_interface(machine):
    assert "systemctl restart twin.service" in shell(machine, "weft redirect on web --unit twin")
    shell(machine, f"weft leave --token-file {KEYS}/management.token")
    others = "! -path '*server*' ! -name 'weft-secrets.*'"  # the machine's server needs those
    assert shell(machine, f"nft list ruleset; find /etc -path '*weft*' {others}") == "/etc/weft"
    assert "weft0" not in shell(machine, "ip link")
