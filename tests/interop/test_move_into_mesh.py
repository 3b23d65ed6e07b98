"""Programs on Consul's discovery move into the mesh under load, as docs/guides/from-discovery.md says.

Each client library has an application, whose arguments are its service, its id, the address that it binds,
the address that it registers, its port, its callee, and the port of Consul's API. It answers `/id` with its
id, and `/call` with the callee's answer to `/id`.
"""

import http.client
import json
import sys
import threading
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.interop.consul_go import build_with_consul_api
from tests.support.forking import WEFT
from tests.support.manual import guides
from tests.support.plugins import external_programs
from tests.support.processes import Child, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import HANG_S, eventually

pytestmark = pytest.mark.system
LAN = "127.0.0.2"  # stands for the machine's address
TURNS = 4  # a caller that takes its instances in turn has used each of them after so many calls
START_S = 180  # a JVM on busy cores


@dataclass
class Instance:
    id: str
    bind: str
    port: int
    process: Child

    def get(self, path, host=""):
        with closing(http.client.HTTPConnection(host or self.bind, self.port, timeout=HANG_S)) as connection:
            try:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.status, response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                return 0, type(error).__name__

    def answers(self, path, answer, host=""):
        what = f"{self.id} answers {path} with {answer}"
        eventually(lambda: self.get(path, host) == answer, what, START_S, child=self.process)


class Load:
    """Makes one call after another to the instance `front`, as a load balancer would."""

    def __init__(self, front):
        self.front = front
        self.answers = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        while not self._stopped.wait(0.02):
            self.answers.append(self.front.get("/call"))

    def reaches(self, *instances):
        """Waits until new calls go to all of these instances, and to no other."""
        first = len(self.answers) + 1  # one may be under way
        wanted = {(200, instance.id) for instance in instances}

        def has_settled():
            answers = self.answers[first:]
            assert not self.failures()
            return len(answers) >= TURNS and set(answers[-TURNS:]) == wanted

        eventually(has_settled, f"calls reach {wanted}")

    def failures(self):
        return [answer for answer in self.answers if answer[0] != 200]

    def close(self):
        self._stopped.set()
        self._thread.join()


class Company:
    def __init__(self, program, folder, stack):
        self._program = program
        self._folder = folder
        self._stack = stack
        self.dev = stack.enter_context(running_dev("--default-intention", "deny"))

    def weft(self, *words, exit_code=0):
        command = [*WEFT, *words, f"--http-addr={self.dev.http}"]
        with Child(command, log := self._folder / f"command-{free_port()}.log") as child:
            assert child.wait(HANG_S) == exit_code
        return log.read_text()

    def follow(self, beginning, exit_code=0):
        """Types the guide's command that begins so. The watch is left out, because it takes minutes."""
        words = guides.command("from-discovery", beginning)
        words = words[: words.index("--watch")] if "--watch" in words else words
        paths = {name: str(self._folder / name) for name in ("mesh", "learned")}
        return self.weft(*(paths.get(word, word) for word in words), exit_code=exit_code)

    def entry(self, name):
        """Saves a file of the guide, and returns its path."""
        path = self._folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(guides.file("from-discovery", name))
        return str(path)

    def start(self, service, name, callee="", *, meshed=False):
        port = free_port()
        bind = "127.0.0.1" if meshed else LAN
        api = f"127.0.0.1:{free_port()}" if meshed else self.dev.http
        command = [*self._program, service, name, bind, LAN, str(port), callee, api.rpartition(":")[2]]
        if meshed:
            run = ["run", f"--service={service}", f"--port={port}", f"--address={LAN}", sidecar_port_flag()]
            run += [f"--http-addr={self.dev.http}", "--mesh-discovery", f"--discovery-addr={api}"]
            command = [*WEFT, *run, "--", *command]
        else:
            command = ["env", f"CONSUL_HTTP_ADDR={api}", *command]
        process = self._stack.enter_context(Child(command, self._folder / f"{name}.log", graceful=False))
        return Instance(name, bind, port, process)

    def registered(self, service):
        """The ports of the passing instances that have the application's tag and metadata."""
        rows = [entry["Service"] for entry in self.dev.passing(service)]
        return {row["Port"] for row in rows if "v1" in row["Tags"] and row["Meta"].get("team") == "shop"}

    def deregister(self, instance):
        self.weft("services", "deregister", instance.id)


@pytest.fixture(
    params=[
        "py-consul",
        pytest.param("go", marks=pytest.mark.peer("go")),
        pytest.param("spring", marks=[pytest.mark.long, pytest.mark.peer("spring-consul")]),
    ]
)
def company(request, tmp_path):
    if request.param == "py-consul":
        program = [sys.executable, Path(__file__).parent / "consul_apps" / "py_consul.py"]
    elif request.param == "go":
        program = [build_with_consul_api("./app", tmp_path)]
    else:
        program = [external_programs.require("spring-consul")]
    with ExitStack() as stack:
        yield Company([str(word) for word in program], tmp_path, stack)


def test_services_move_from_discovery_to_default_deny_and_no_call_fails(company):
    weft = company.weft
    old_orders = company.start("orders", "old-orders")
    old_web = company.start("web", "old-web", "orders")
    old_web.answers("/call", (200, "old-orders"))
    with closing(Load(old_web)) as load:
        load.reaches(old_orders)
        weft("intention", "audit")
        weft("config", "write", company.entry("mesh.hcl"))

        # The callee moves first, so its caller is outside the mesh.
        weft("config", "write", company.entry("orders-open.hcl"))
        orders = company.start("orders", "new-orders", meshed=True)
        orders.answers("/id", (200, "new-orders"), LAN)
        load.reaches(old_orders, orders)
        both = {old_orders.port, orders.port}
        eventually(lambda: company.registered("orders") == both, "orders has registered itself")
        assert len(company.dev.ok("GET", "/v1/catalog/service/orders")) == 2, "and is no third instance"
        company.deregister(old_orders)
        load.reaches(orders)
        old_orders.process.kill_family()
        eventually(lambda: "plaintext" in weft("graph"), "the graph shows the caller outside the mesh")

        web = company.start("web", "new-web", "orders", meshed=True)
        web.answers("/call", (200, "new-orders"))
        load.front = web
        load.reaches(orders)
        company.deregister(old_web)

        company.entry("mesh/orders.hcl")
        assert "(plaintext " in company.follow("plan mesh", exit_code=3)
        undo = company.follow("apply mesh").partition("To undo it: weft ")[2].splitlines()[0]
        refused = (0, "ConnectionRefusedError")
        orders.answers("/id", refused, LAN)
        assert old_web.get("/call")[0] != 200
        load.reaches(orders)

        eventually(lambda: "web => orders" in weft("intention", "learn"), "the servers have seen the call")
        company.follow("intention learn")
        company.follow("apply learned")
        stranger = company.start("reports", "reports", "orders", meshed=True)
        eventually(lambda: stranger.get("/call")[0] == 403, "another caller is refused", START_S)
        load.reaches(orders)
        assert company.registered("orders") == {orders.port}

        # The ways back, from the last step to the first.
        weft("intention", "audit")
        stranger.answers("/call", (200, "new-orders"))
        weft(*undo.split())
        old_web.answers("/call", (200, "new-orders"))
        plain_orders = company.start("orders", "plain-orders")
        both = {orders.port, plain_orders.port}
        eventually(lambda: company.registered("orders") == both, "orders also runs as before", START_S)
        load.reaches(orders, plain_orders)
        leaving = guides.file("from-discovery", "leaving.json").replace("9001", str(orders.port))
        company.dev.ok("PUT", "/v1/agent/check/register", json.loads(leaving))
        load.reaches(plain_orders)
        assert orders.process.stop() == 0
        load.reaches(plain_orders)
    assert not load.failures()
