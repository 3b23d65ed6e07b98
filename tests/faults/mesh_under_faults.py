"""The mesh that the faults strike. Each vm has an agent, and each proxy a state directory.

s1, s2, s3   the servers
vm1          orders-1, and the only instance of billing; the agent that is struck
vm2          orders-2, whose supervisor and sidecar are struck
vm3          web, the caller; the operator works here
vm4          the ingress gateway
"""

import contextlib
import json
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from tests.faults import shim
from tests.faults.machines import BRIDGE, BRIDGE_NAME, WEFT, Machine, Process
from tests.support.processes import Child

SERVERS, AGENTS = ("s1", "s2", "s3"), ("vm1", "vm2", "vm3", "vm4")
START_S, CALL_S, API_S, DOCTOR_S = 180.0, 5.0, 10.0, 60.0
FLIP_S = 2.0  # how often the check of the service `changing` changes on each server and on vm1
HTTPS_PORT, GRPC_PORT = 8501, 8502


class Route(NamedTuple):
    """Where a client sends a call."""

    machine: str
    port: int
    path: str = "/"
    host: str = "localhost"


CALLS = {
    "web>orders": Route("vm3", 9100),
    "web>orders-1": Route("vm3", 9101),
    "web>billing": Route("vm3", 9103),
    "orders-2>billing": Route("vm2", 9103),
    "gateway>orders": Route("vm4", 8080, host="orders.test"),
}
SECRETS = {
    "orders-1": (Route("vm3", 9101, "/secret"), 403),
    "orders-2": (Route("vm3", 9102, "/secret"), 403),
    "billing": (Route("vm3", 9103, "/secret"), 403),
    "web": (Route("vm1", 9104, "/secret"), 403),
    "gateway": (Route("vm4", 8080, host="secret.test"), 404),
}
"""By proxy: a call that it has to refuse after the deny, and the status. A gateway's deny removes a host."""
NAMED = {"orders-2": Route("vm2", 9105), "gateway": Route("vm4", 8080, host="named.test")}
"""By proxy: a call to the service `named`, whose address is a host name."""
NAMED_IS_UNUSED = {"Kind": "service-resolver", "Name": "named", "Redirect": {"Service": "billing"}}

_INSTANCES = {  # id: machine, service, port, upstreams
    "orders-1": ("vm1", "orders", 9001, ()),
    "billing": ("vm1", "billing", 9002, ("web=9104",)),
    "orders-2": ("vm2", "orders", 9001, ("billing=9103", "named=9105")),
    "web": (
        "vm3",
        "web",
        9001,
        ("orders=9100", "orders/orders-1=9101", "orders/orders-2=9102", "billing=9103"),
    ),
}


class Refused(Exception):
    """The API gave no answer, or another one than 200."""


class NotWell(Exception):
    """The mesh did not reach a state in time."""


def wait_for(problem: Callable[[], str], within_s: float) -> None:
    """Returns once `problem` returns nothing. Raises NotWell with the last problem."""
    ends = time.monotonic() + within_s
    while True:
        try:
            found = problem()
        except Refused as error:
            found = str(error)
        if not found:
            return
        if time.monotonic() > ends:
            raise NotWell(f"after {within_s:g} s, {found}")
        time.sleep(0.3)


def rules(*, denies: bool) -> list[dict[str, Any]]:
    """The config entries that open or close SECRETS. They never touch CALLS."""
    permissions = [
        {"Action": "deny" if denies else "allow", "HTTP": {"PathPrefix": "/secret"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    sources = [{"Name": "*", "Permissions": permissions}]
    hosts = {"orders": "orders.test", "named": "named.test"} | ({} if denies else {"billing": "secret.test"})
    services = [{"Name": name, "Hosts": [host]} for name, host in hosts.items()]
    listener = {"Port": 8080, "Protocol": "http", "Services": services}
    return [
        *(
            {"Kind": "service-intentions", "Name": service_name, "Sources": sources}
            for service_name in ("orders", "billing", "web")
        ),
        {"Kind": "service-intentions", "Name": "named", "Sources": [{"Name": "*", "Action": "allow"}]},
        {"Kind": "ingress-gateway", "Name": "gateway", "Listeners": [listener]},
    ]


class MeshUnderFaults:
    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.machines: dict[str, Machine] = {}
        self.processes: dict[str, Process] = {}  # servers and agents by machine, supervisors by instance
        self._keys = shim.DISKS / "s1/data/keys"
        self._token = ""
        self._cleanup = contextlib.ExitStack()

    def start(self) -> None:
        """Raises NotWell."""
        self._cleanup.callback(shutil.rmtree, shim.DISKS, ignore_errors=True)
        for number, name in enumerate((*SERVERS, *AGENTS), 1):
            self.machines[name] = self._cleanup.enter_context(contextlib.closing(Machine(name, number)))
        self._start_registry()
        self.write({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
        self.write(NAMED_IS_UNUSED, *rules(denies=False))
        self._start_proxies()
        self._start_changing_checks()
        self.wait_until_well(START_S)

    def close(self) -> None:
        self._cleanup.close()

    def call(self, route: Route) -> tuple[int, bytes]:
        machine = self.machines[route.machine]
        return machine.request(route.port, route.path, {"Host": route.host}, timeout_s=CALL_S)

    def ask(self, machine: str, path: str, body: Any = None, timeout_s: float = API_S) -> tuple[int, bytes]:
        headers = {"X-Consul-Token": self._token}
        return self.machines[machine].request(8500, f"/v1/{path}", headers, body, timeout_s=timeout_s)

    def api(self, machine: str, path: str, body: Any = None, timeout_s: float = API_S) -> Any:
        """Raises Refused."""
        status, answer = self.ask(machine, path, body, timeout_s)
        if status != 200:
            raise Refused(f"{machine} answers {path} with {status} {answer[:200].decode()}")
        return json.loads(answer or "null")

    def write(self, *entries: dict[str, Any]) -> None:
        """Writes as the operator, who tries again. Raises NotWell."""
        for entry in entries:
            wait_for(lambda it=entry: "" if self.api("vm3", "config", it, 3) else "a write is refused", 30)

    def leader(self) -> str:
        address = self.api("vm3", "status/leader").partition(":")[0]
        if not address:
            raise Refused("there is no leader")
        return next(it for it in SERVERS if self.machines[it].address == address)

    def term(self, server: str) -> int:
        return self.api(server, "agent/condition")["Term"]

    def doctor(self, machine: str = "vm3", cancel: threading.Event | None = None) -> list[tuple[str, str]]:
        """The level and text of each finding of `weft doctor` on the machine, without its remedy."""
        words = ("doctor", "--format=json", f"--token-file={self._keys}/management.token")
        command, ends = self.machines[machine].inside(*WEFT, *words), time.monotonic() + DOCTOR_S
        # In a session of its own, as in a shell, it need not share one slice of the CPU with the whole mesh.
        with Child(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True
        ) as doctor:
            while time.monotonic() < ends and not (cancel and cancel.is_set()):
                try:
                    output, errors = doctor.communicate(timeout_s=0.2)
                    return [(it["Level"], it["Text"].partition("; on ")[0]) for it in json.loads(output)]
                except subprocess.TimeoutExpired:
                    continue
                except ValueError:
                    return [("problem", f"doctor printed no findings: {errors[-300:]}")]
            doctor.kill()
        return [("problem", "doctor did not finish")]

    def illness(self, instance: str) -> Path:
        """The instance's application fails its check while this file exists."""
        return Path(f"/run/{instance}.ill")

    def attach(self, server: str) -> None:
        """Moves the agent of vm1 and one of its sidecars to the server, by refusing them the others."""
        vm1, address = self.machines["vm1"], self.machines[server].address

        def problem() -> str:
            self.api("vm1", "kv/attach", 1)
            if f"{address}:{HTTPS_PORT}" not in (links := vm1.shell("ss -Htn state established")):
                return f"the agent of vm1 is not at {server}: {links}"
            rows = self.api(server, "mesh/proxies")["Proxies"]
            if not any("/vm1/" in it["Instance"] and it["Server"] == server for it in rows):
                return f"no sidecar of vm1 is at {server}"
            return ""

        others = f"ip daddr != {address} tcp dport {{ {HTTPS_PORT}, {GRPC_PORT} }}"
        with vm1.filtered("output", others, "reject with tcp reset"):
            self.write(*rules(denies=True), *rules(denies=False))  # a sidecar notices when it acknowledges
            wait_for(problem, 60)
        wait_for(self._problem, 60)

    def wait_until_well(self, within_s: float) -> None:
        """Raises NotWell."""
        wait_for(lambda: self._problem() or self._doctors_problem(), within_s)

    def _problem(self) -> str:
        if ended := [name for name, it in self.processes.items() if not it.is_running]:
            return f"the process of {', '.join(ended)} has exited"
        for name, route in (CALLS | {f"{name}'s secret": it for name, (it, _) in SECRETS.items()}).items():
            if (answer := self.call(route))[0] != 200:
                return f"{name} gets {answer}"
        if critical := self.api("vm3", "health/state/critical"):
            return f"checks are critical: {[(it['Node'], it['CheckID'], it['Output']) for it in critical]}"
        states = {it["Instance"]: it["State"] for it in self.api("vm3", "mesh/proxies")["Proxies"]}
        if list(states.values()) != ["synced"] * len(SECRETS):
            return f"the proxies are {states}"
        for name in self.machines:
            self.api(name, "kv/well", 1)
            self.api(name, "kv/well")
        return ""

    def _doctors_problem(self) -> str:
        return "; ".join(f"doctor says: {text}" for level, text in self.doctor() if level == "problem")

    def _spawn(self, name: str, machine: str, *command: str) -> None:
        self.processes[name] = Process(self.machines[machine], self.logs / f"{name}.log", *command)
        self._cleanup.callback(self.processes[name].kill)

    def _start_registry(self) -> None:
        def start(name: str, command: str, *flags: str) -> None:
            self._spawn(
                name,
                name,
                *WEFT,
                command,
                f"--node-name={name}",
                f"--data-dir={shim.DISKS}/{name}/data",
                *flags,
            )

        def voters_problem() -> str:
            rows = self.api("s1", "operator/raft/configuration")["Servers"]
            return "" if sum(it["Voter"] for it in rows) == len(SERVERS) else f"the servers are {rows}"

        def agents_problem() -> str:
            states = {self.api(it, "agent/membership")["State"] for it in AGENTS}
            return "" if states == {"joined"} else f"the agents are {states}"

        first = self.machines["s1"].address
        start("s1", "server", f"--bind={first}", "--init")
        files = [self._keys / file_name for file_name in ("servers.join", "agents.join", "management.token")]
        wait_for(lambda: "" if all(map(Path.exists, files)) else "s1 has made no keys", START_S)
        self._token = (self._keys / "management.token").read_text().strip()
        for name in SERVERS[1:]:
            start(name, "server", f"--bind={self.machines[name].address}", f"--join-file={files[0]}")
        for name in AGENTS:
            start(name, "agent", f"--server={first}", f"--join-token-file={files[1]}")
        wait_for(lambda: voters_problem() or agents_problem(), START_S)

    def _start_proxies(self) -> None:
        def shared(name: str, machine: str) -> tuple[str, ...]:
            return f"--id={name}", f"--state-dir={shim.DISKS}/{machine}/{name}"

        application = (sys.executable, "-IS", str(Path(__file__).with_name("application.py")))
        for name, (machine, service, port, upstreams) in _INSTANCES.items():
            self.illness(name).unlink(missing_ok=True)
            self.api("s1", f"operator/machine/{machine}", {"Add": [service]})
            flags = [f"--service={service}", f"--port={port}", "--check-http=/health"]
            flags += [*shared(name, machine), *(f"--upstream={upstream}" for upstream in upstreams)]
            program = (*application, str(port), str(self.illness(name)))
            if name == "web":  # web and billing call each other, so under `weft run` both would wait
                self._spawn(name, machine, *WEFT, "sidecar", *flags)
                self._spawn(f"{name}-application", machine, *program)
            else:
                self._spawn(name, machine, *WEFT, "run", *flags, "--", *program)
        flags = ["--service=gateway", "--bind=0.0.0.0", *shared("gateway", "vm4")]
        flags.append(f"--token-file={self._keys}/management.token")
        self._spawn("gateway", "vm4", *WEFT, "gateway", "ingress", *flags)

    def _start_changing_checks(self) -> None:
        """Each change makes its process write to the disk and to the log. Each run looks up a name."""
        target = self._cleanup.enter_context(ThreadingHTTPServer((BRIDGE, 9000), _Changing))
        threading.Thread(target=target.serve_forever, daemon=True).start()
        self._cleanup.callback(target.shutdown)
        check = {"HTTP": f"http://{BRIDGE_NAME}:9000/", "Interval": "1s", "Status": "passing"}
        for name in (*SERVERS, "vm1"):
            self.api(name, "agent/service/register", {"Name": "changing", "Check": check})


class _Changing(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        """Passes and warns in turns."""
        with contextlib.suppress(OSError):
            self.send_response_only(429 if time.monotonic() // FLIP_S % 2 else 200)
            self.end_headers()
