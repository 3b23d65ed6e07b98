"""nginx, gunicorn and PostgreSQL in their own units, on booted hosts under load.

s1 runs the server, the database and the load. Each VM runs nginx, which calls gunicorn on either VM. vm2 has
Debian 11, whose systemd 247 is the oldest that Weft runs on.
"""

import json
import shutil
from collections import Counter

import pytest

from tests.proving import image
from tests.proving.booted_mesh import BootedMesh, each
from tests.support.machines import nspawn_container
from tests.support.machines.debian import base_tree, link_tree, next_version, package, with_packages
from tests.support.machines.hosts import lan

pytestmark = [pytest.mark.long, pytest.mark.peer("systemd-nspawn")]
PROGRAMS = ["curl", "gunicorn", "nginx-light", "postgresql-client"]
STEP_S = 150
ORDERS = """
import time
def app(environ, start_response):
    time.sleep(0.3)
    start_response("200 OK", [("Content-Length", "0")])
    return []
"""
# Its own ExecStop= fails every open request, unless the drain has come first.
ORDERS_UNIT = """
[Unit]
After=multi-user.target
[Service]
Type=notify
ExecStart=/usr/bin/gunicorn --chdir /srv --bind 127.0.0.1:9001 --threads 8 orders:app
ExecStop=-/usr/bin/systemctl kill --signal=KILL orders
[Install]
WantedBy=multi-user.target
"""
SITE = "server { listen 8080; location / { proxy_pass http://127.0.0.1:9002; proxy_http_version 1.1; } }"
# Posts without a retry, until SIGTERM. Its last call comes some seconds after that, as a worker's does.
LOAD = """
import signal, sys, time, urllib.request
url, log, last_s = sys.argv[1:]
stop = []
signal.signal(signal.SIGTERM, lambda *_: stop.append(time.monotonic() + float(last_s)))
while not stop or time.monotonic() < stop[0]:
    try:
        result = urllib.request.urlopen(url, b"order", timeout=30).status
    except OSError as error:
        result = getattr(error, "code", None) or type(getattr(error, "reason", error)).__name__
    with open(log, "a") as file:
        print(result, file=file)
    time.sleep(0.1)
"""
SESSION = """
echo 'select pg_backend_pid() \\watch 0.5' |
  psql --no-psqlrc --tuples-only --no-align postgresql://shop:secret@127.0.0.1:5433/postgres >session 2>&1
echo ended >>session
"""
PROXIES = ("weft-service@web", "weft-service@orders", "weft-service@worker")
APPLICATIONS = ("nginx", "orders", "worker")


class Shop(BootedMesh):
    def __init__(self, network, folder):
        self._network, self._folder = network, folder
        self._trees = {"s1": (12, [*PROGRAMS, "postgresql"]), "vm1": (12, PROGRAMS), "vm2": (11, PROGRAMS)}
        super().__init__(self, folder, servers=1, vms=("vm1", "vm2"))
        self.server = self.servers[0]
        self._counted = Counter()

    def host(self, name, _tree):
        release, packages = self._trees[name]
        link_tree(with_packages(base_tree(release), packages), tree := self._folder / f"tree-{name}")
        for unit in image.IDLE_UNITS:
            (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")
        shutil.copy(package(), tree / "root/weft.deb")
        shutil.copy(next_version() / "weft.deb", tree / "root/next.deb")
        return self._network.host(name, tree)

    def enable(self, host, typed):
        self.admit(host, typed.split()[0])
        return host.run(f"weft enable {typed}", timeout_s=STEP_S)

    def load(self, host, unit, url, last_s=0):
        host.write("/srv/load.py", LOAD)
        command = f"/usr/bin/python3 /srv/load.py {url} /root/{unit}.calls {last_s}"
        text = f"[Service]\nExecStart={command}\n[Install]\nWantedBy=multi-user.target\n"
        host.write(f"/etc/systemd/system/{unit}.service", text, 0o644)
        host.run(f"systemctl enable --now {unit}", timeout_s=STEP_S)

    def calls(self):
        lines = (line for it in self.hosts for line in it.run("grep -sH . *.calls || true").split())
        return Counter(lines)

    def await_whole(self):
        def is_whole():
            counts = (
                len(json.loads(self.get(f"/v1/health/connect/{it}?passing", self.server)))
                for it in ("web", "orders")
            )
            return list(counts) == [2, 2]

        self.until(is_whole, "both VMs serve")

    def judge(self, step, *, may_refuse=False):
        """A caller from outside the mesh finds no listener while nginx is down, but never gets an error."""
        self.await_whole()
        ok = [f"{it}.calls:200" for it in ("mesh-1", "outside-vm1", "outside-vm2", "worker")]
        before = self.calls()
        self.until(lambda: all((self.calls() - before)[it] > 4 for it in ok), "all callers go on")
        new, self._counted = (now := self.calls()) - self._counted, now
        print(f"{step}: {dict(sorted(new.items()))}", flush=True)
        for line in new:
            is_down = may_refuse and line.startswith("outside") and not line[-1].isdigit()
            assert line.endswith(":200") or is_down, f"{step}: {new}"

    def pids(self, units):
        return [self.main_pid(vm, unit) for vm in self.vms for unit in units]


def set_up(shop):
    each(lambda it: it.run("dpkg --force-unsafe-io --install weft.deb", timeout_s=STEP_S), shop.hosts)
    shop.form()
    shop.weft("ca set-config --leaf-ttl 72h")
    for pair in ("shop web", "web orders", "worker orders", "worker db"):
        shop.weft(f"intention create {pair}")
    shop.server.run("systemctl start postgresql@15-main")
    shop.server.run("runuser -u postgres -- psql -c \"create user shop password 'secret'\"")
    shop.enable(shop.server, "db --port 5432 --unit postgresql@15-main")

    def serve(vm):
        vm.write("/srv/orders.py", ORDERS, 0o644)
        vm.write("/etc/systemd/system/orders.service", ORDERS_UNIT, 0o644)
        vm.write("/etc/nginx/conf.d/shop.conf", SITE, 0o644)
        vm.run("rm /etc/nginx/sites-enabled/default && systemctl enable --now orders nginx")
        for typed in (
            "orders --port 9001 --unit orders",
            "web --port 8080 --public-port 8080 --upstream orders=9002 --unit nginx",
        ):
            assert "unchanged" not in shop.enable(vm, typed)
            assert shop.enable(vm, typed).endswith("\nunchanged\n")
        shop.enable(vm, "worker --upstream orders=9003 --upstream db=5433 --unit worker")
        shop.load(vm, "worker", "http://127.0.0.1:9003", last_s=6)

    each(serve, shop.vms)
    shop.enable(shop.server, "shop --upstream web=9004")
    shop.await_whole()
    for number in (1, 2, 3):
        shop.load(shop.server, f"mesh-{number}", "http://127.0.0.1:9004")
    for vm in shop.vms:
        shop.load(shop.server, f"outside-{vm.name}", f"http://{vm.address}:8080")


def restart_applications(shop):
    before = shop.pids(PROXIES)
    for vm in shop.vms:
        for unit, service in (("orders", "orders"), ("nginx", "web")):
            vm.run(f"systemctl restart {unit} && weft unit await-service {service}", timeout_s=STEP_S)
    shop.judge("systemctl restart", may_refuse=True)
    assert shop.pids(PROXIES) == before


def restart_sidecars(shop):
    before = shop.pids(APPLICATIONS)
    for vm in shop.vms:
        vm.run("systemctl restart weft-service@orders", timeout_s=STEP_S)
        shop.await_whole()
    shop.judge("restart of a sidecar")
    assert shop.pids(APPLICATIONS) == before


def reboot(shop):
    for vm in shop.vms:
        vm.reboot()
        shop.judge(f"reboot of {vm.name}", may_refuse=True)


def change_version(shop):
    def backends():
        return [vm.run("cat session").split() for vm in shop.vms]

    before = shop.pids(APPLICATIONS)
    for vm in shop.vms:
        vm.start(SESSION)
    shop.until(lambda: all(backends()), "the sessions begin")
    for step, file in (("upgrade", "next.deb"), ("downgrade", "weft.deb")):
        for host in shop.hosts:
            said = host.run(f"apt-get install --yes --allow-downgrades ./{file}", timeout_s=STEP_S)
            assert said.count("runs the new version") == (2 if host is shop.server else 3), said
            home = host.run("readlink /opt/weft/bin/weft").removesuffix("weft\n")
            assert (".next" in home) == (step == "upgrade")
            for unit in () if host is shop.server else PROXIES:
                assert home in host.run(f"cat /proc/{shop.main_pid(host, unit)}/cmdline")
        # 80 more rows take longer than --drain-timeout, at which only --linger keeps the connection.
        rows = [len(it) + 80 for it in backends()]
        shop.until(
            lambda rows=rows: all(
                len(it) > n or "ended" in it for it, n in zip(backends(), rows, strict=True)
            ),
            "the sessions go on",
            STEP_S,
        )
        assert [len(set(it)) for it in backends()] == [1, 1], backends()
        shop.judge(f"{step} (queries on one connection: {list(map(len, backends()))})")
    assert shop.pids(APPLICATIONS) == before


def boot_without_registry(shop):
    shop.server.run("systemctl stop 'mesh-*' 'outside-*'")
    for vm in shop.vms:
        vm.run("systemctl disable --now worker && systemctl stop 'weft-service@*'", timeout_s=STEP_S)
    shop.server.run("systemctl stop weft-server")
    each(lambda vm: vm.reboot(), shop.vms)
    for vm in shop.vms:
        shop.until(
            lambda vm=vm: vm.run("systemctl is-active nginx && systemctl is-active orders"),
            "they start",
            STEP_S,
        )
        assert vm.run("systemctl is-active weft-service@orders", check=False) == "activating\n"
    shop.server.run("systemctl start weft-server")
    shop.await_whole()
    for vm in shop.vms:
        shop.until(
            lambda vm=vm: vm.run("systemctl is-active weft-upstreams@web.target"), "a shutdown is ordered"
        )


def disable(shop):
    before = shop.pids(("nginx", "orders"))
    shop.back.run("for it in web orders worker; do weft disable $it; done", timeout_s=STEP_S)
    shop.front.run("weft leave", timeout_s=STEP_S)
    for vm in shop.vms:
        left = "find /etc/systemd -name 'weft-service-*'; systemctl list-units --no-legend --plain 'weft-*@*'"
        assert vm.run(left) == ""
    assert shop.pids(("nginx", "orders")) == before


def test_no_call_fails_in_restart_reboot_upgrade_and_downgrade():
    nspawn_container.require()
    with image.folder() as folder, lan(folder) as network:
        shop = Shop(network, folder)
        try:
            set_up(shop)
            shop.judge("start")
            for step in (
                restart_applications,
                restart_sidecars,
                reboot,
                change_version,
                boot_without_registry,
                disable,
            ):
                step(shop)
        except AssertionError:
            for host in shop.hosts:
                print(host.name, *host.journal().splitlines()[-200:], sep="\n")
            raise
