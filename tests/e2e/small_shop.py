"""A small company's mesh on booted hosts, the events that strike it, and what its clients then lose.

`web` calls `orders`, whose instances run in the units `orders@1` and `orders@2`. They call `web` in turn.
"""

import http.client
import itertools
import json
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

from tests.proving import image
from tests.proving.booted_mesh import BootedMesh, each
from tests.support.machines.debian import package
from tests.support.machines.hosts import lan

# The machine of `web`, then that of each instance. s1 is the only server. Events strike the first instance.
LAYOUTS = {
    "the only instance": ("s1", "vm1"),
    "two on one machine": ("s1", "vm1", "vm1"),
    "two on two": ("s1", "vm1", "vm2"),
    "one on a server's machine": ("vm1", "s1"),
}
CALLS_PER_S = 10
CALL_S = 0.2  # so some of the steady calls are always open
OPEN_CALLS = 3
OPEN_S = 3
POLL_S = 600  # longer than any drain
STEP_S = 150
WEB_PORT = 9000
WEB = f"python3 -m http.server --bind 127.0.0.1 --directory /srv {WEB_PORT}"
TO_ORDERS = 9100
# It ends at once on SIGTERM. POST /3 takes three seconds. Only the first instance holds a call for longer.
ORDERS = f"""
import http.client, http.server, sys, threading, time
number = sys.argv[1]
def note(word):
    with open(f"/srv/orders-{{number}}.log", "a") as log:
        print(word, file=log)
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        seconds = float(self.path[1:])
        note(f"took-{{seconds:g}}")
        time.sleep(seconds if number == "1" else min(seconds, {OPEN_S}))
        self.send_response(200)
        self.send_header("Content-Length", 1)
        self.end_headers()
        self.wfile.write(number.encode())
    def log_message(*_):
        pass
def call_upstream():
    while True:
        connection = http.client.HTTPConnection("127.0.0.1", 9200 + int(number), timeout=60)
        try:
            connection.request("HEAD", "/")
            note(connection.getresponse().status)
        except (OSError, http.client.HTTPException) as error:
            note(type(error).__name__)
        connection.close()
        time.sleep({1 / CALLS_PER_S})
threading.Thread(target=call_upstream, daemon=True).start()
http.server.ThreadingHTTPServer(("127.0.0.1", 9000 + int(number)), Handler).serve_forever()
"""
ORDERS_UNIT = """
[Service]
ExecStart=/usr/bin/python3 /srv/orders.py %i
Restart=always
[Install]
WantedBy=multi-user.target
"""
_shop_numbers = itertools.count(1)


class Loss(NamedTuple):
    failed: int  # of the steady calls to `orders`
    cut: int  # of the slow calls that were open when the event began
    refused: int  # of the instances' own connections to their upstream

    def __str__(self):
        return " / ".join(map(str, self))


class Shop(BootedMesh):
    def __init__(self, network, tree, layout, with_unit):
        self._network = network
        self._prefix = f"shop{next(_shop_numbers)}-"  # the names of booted hosts must differ
        self._with_unit = with_unit
        self.layout = layout
        super().__init__(self, tree, servers=1, vms=sorted({*LAYOUTS[layout]} - {"s1"}))
        self.caller, *homes = (self.machine(self._prefix + name) for name in LAYOUTS[layout])
        self.homes = dict(enumerate(homes, 1))
        self.struck = self.homes[1]
        self.enabled = []
        self._open_calls = []
        self._threads = ThreadPoolExecutor(STEP_S * CALLS_PER_S)

    def host(self, name, tree):
        return self._network.host(self._prefix + name, tree)

    def set_up(self):
        self.form()
        self.weft("ca set-config --leaf-ttl 72h")
        for pair in ("web orders", "orders web"):
            self.weft(f"intention create {pair}")
        self.start(self.caller, "web", WEB)
        self._enable(self.caller, f"web --port {WEB_PORT} --upstream orders={TO_ORDERS}")
        self.enable_instances()

    def enable_instances(self):
        for number, host in self.homes.items():
            is_second = number > 1 and host is self.struck
            if number in self.enabled:
                continue
            host.write("/srv/orders.py", ORDERS)
            host.write("/etc/systemd/system/orders@.service", ORDERS_UNIT, 0o644)
            flags = f"--port {9000 + number} --upstream web={9200 + number}"
            flags += f" --id orders-{number}" if is_second else ""
            flags += f" --unit orders@{number}" if self._with_unit else ""
            self._enable(host, f"orders {flags}")
            host.run(f"systemctl enable --now orders@{number}", timeout_s=STEP_S)
            self.enabled.append(number)

    def suffer(self, event, patience_s=STEP_S):
        """What the event costs until each instance serves again. A call fails after `patience_s`."""
        calls = []
        has_ended = threading.Event()

        def send_calls():
            while not has_ended.wait(1 / CALLS_PER_S):
                calls.append(self._threads.submit(self._call, CALL_S, patience_s))

        def await_whole():
            begun = len(calls)
            answered = self._count_notes("200")

            def is_whole():
                answers = [call.result() for call in calls[begun:] if call.done()]
                since_failure = list(itertools.takewhile(bool, reversed(answers)))
                return len(since_failure) >= CALLS_PER_S and {*since_failure} == {*self.enabled}

            self.until(lambda: self._count_passing() == len(self.enabled), "each instance passes", STEP_S)
            self.until(is_whole, "each instance answers, and no call fails", STEP_S)
            self.until(lambda: self._count_notes("200") > answered, "the upstream answers")

        sender = self._threads.submit(send_calls)
        try:
            await_whole()
            earlier = {call for call in calls if call.done()}
            refused = self._count_notes("ConnectionRefusedError")
            self._open_calls.clear()
            event(self)
            await_whole()
        finally:
            has_ended.set()
            sender.result()
        return Loss(
            failed=sum(not call.result() for call in {*calls} - earlier),
            cut=sum(not call.result() for call in self._open_calls),
            refused=self._count_notes("ConnectionRefusedError") - refused,
        )

    def open_calls(self, count=OPEN_CALLS, seconds=OPEN_S):
        """Opens calls until the first instance works on `count` of them. The other one gets its share."""
        word = f"took-{seconds}"
        wanted = self._count_notes(word, [1]) + count
        while self._count_notes(word, [1]) < wanted:
            before = self._count_notes(word)
            self._open_calls.append(self._threads.submit(self._call, seconds))
            self.until(lambda before=before: self._count_notes(word) > before, "the call arrives")

    def _call(self, seconds, patience_s=STEP_S):
        """The number of the instance that answers, or 0. The client does not retry."""
        with closing(http.client.HTTPConnection("orders")) as connection:
            try:
                connection.sock = self.caller.connect(TO_ORDERS, patience_s)
                connection.request("POST", f"/{seconds}")
                with connection.getresponse() as response:
                    return int(response.read()) if response.status == 200 else 0
            except OSError, http.client.HTTPException:
                return 0

    def _count_passing(self):
        return len(json.loads(self.get("/v1/health/connect/orders?passing")))

    def _count_notes(self, word, numbers=()):
        logs = (self.homes[it].path(f"/srv/orders-{it}.log") for it in numbers or self.homes)
        return sum(log.read_text().split().count(word) for log in logs if log.exists())

    def _enable(self, host, typed):
        host.run(f"weft enable {typed} --token-file team.token", timeout_s=STEP_S)


@contextmanager
def shops(tree, layout, *with_unit):
    """One shop for each value of `with_unit`."""
    with image.folder() as folder, lan(folder) as network:
        made = [Shop(network, tree, layout, it) for it in with_unit]
        each(Shop.set_up, made)
        yield made


def crash(shop):
    shop.open_calls()
    shop.kill(shop.struck, "orders@1")


def restart(shop):
    shop.open_calls()
    shop.struck.run("systemctl restart orders@1", timeout_s=STEP_S)


def reboot(shop):
    shop.open_calls()
    shop.struck.reboot()


def dead_upstream(shop):
    """The application crashes while its upstream is down."""
    shop.caller.run("systemctl stop web")
    shop.until(lambda: not shop.is_passing("web"), "the upstream fails its check")
    crash(shop)
    shop.caller.run("systemctl start web")


def open_long_poll(shop):
    """The application restarts while a call is open that never ends."""
    shop.open_calls(1, POLL_S)
    restart(shop)


def killed_sidecar(shop):
    shop.open_calls()
    pid = shop.main_pid(shop.struck, "weft-service@orders")
    shop.struck.run(f"kill -KILL {pid}")


def upgrade(shop):
    """As upgrading.md says. A second instance on one machine can be enabled only afterwards."""
    for host in shop.hosts:
        shutil.copy(package(), host.path("/root/new.deb"))
        said = host.run("dpkg --force-unsafe-io --install new.deb", timeout_s=STEP_S)
        assert "runs the new version" in said and "keeps its version" not in said, said
    shop.restart_server(shop.servers[0])
    for vm in shop.vms:
        vm.run("systemctl restart weft-agent", timeout_s=STEP_S)
    shop.enable_instances()
