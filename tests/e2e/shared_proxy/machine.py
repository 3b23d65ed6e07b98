"""A server, an agent, and services that tell who has called them."""

import http.client
import json
import os
import re
import signal
import socket
import socketserver
import threading
import uuid
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from bench.units import Units
from tests.support.forking import STARTED
from tests.support.processes import free_port
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually
from weft_instance.runner.steps import Step
from weft_instance.supervisor.updates import Request, ask

DEFAULTS = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
BLOCK = b"x" * 2**20


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self):
        caller = re.search(r"URI=[^;]*/svc/([\w-]+)", self.headers.get("x-forwarded-client-cert", ""))
        body = json.dumps([caller and caller[1], self.server.name, self.path]).encode()
        blocks = [BLOCK] * int(self.path.partition("/megabytes/")[2] or 0) or [body]
        self.send_response(200)
        self.send_header("content-length", sum(map(len, blocks)))
        self.end_headers()
        self.wfile.writelines(blocks)

    def log_message(self, *_):
        pass


class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(4096):
            self.request.sendall(data)


class Server(ThreadingHTTPServer):
    request_queue_size = 1024
    block_on_close = False

    def handle_error(self, *_):
        pass


class Machine:
    def __init__(self, stack, folder, weft):
        self._stack = stack
        self.cluster = stack.enter_context(running_servers(folder, 1))
        self.server = self.cluster.leader()
        (self.agent,) = stack.enter_context(running_agents(self.cluster, 1))
        (folder / "units").mkdir()
        self.units = stack.enter_context(Units(weft, folder / "units"))
        self.server.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})
        self.server.ok("PUT", "/v1/config", DEFAULTS)
        self.ports = {}  # by caller and destination
        self.tokens = {}
        self._connections = []
        stack.callback(self.close_connections)

    def define(self, name, calls=(), proxy="main", application=Application, **variables):
        if application:
            server = self._stack.enter_context(Server(("127.0.0.1", free_port()), application))
            server.name = name
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            self._stack.callback(server.shutdown)
            variables["WEFT_PORT"] = str(server.server_port)
        self.ports |= {(name, other): free_port() for other in calls}
        for other in calls:
            self.intention(name, other, "allow")
        usual = {
            "WEFT_HTTP_ADDR": self.agent.told["http"],
            "WEFT_HTTP_TOKEN": self.new_token(name),
            "WEFT_SIDECAR_PORT": str(free_port()),
            "WEFT_UPSTREAM": " ".join(f"{other}={self.ports[name, other]}" for other in calls),
            "WEFT_LINGER": "1h",
            "WEFT_DRAIN_TIMEOUT": "2s",
        }
        return self.units.define(name, proxy, usual | variables)

    def new_token(self, name):
        self.tokens[name] = self.server.ok(
            "PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": name}]}
        )
        return self.tokens[name]["SecretID"]

    def intention(self, source, destination, action):
        path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
        self.server.ok("PUT", path, {"Action": action})

    def start(self, *names):
        self.units.start(*names)
        for pair in self.ports:
            if (
                {*pair} <= {*names}
                and self.units.services[pair[1]].variables.get("WEFT_PORT")
                and pair[1] != "db"
            ):
                self.await_call(*pair)

    def call(self, caller, destination, timeout_s=20, application=None):
        """Returns the status, or 0 without an answer. An answer must be the one for this very call."""
        path = f"/{uuid.uuid4()}"
        connection = http.client.HTTPConnection(
            "127.0.0.1", self.ports[caller, destination], timeout=timeout_s
        )
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            body = answer.read()
        except OSError, http.client.HTTPException:
            return 0
        finally:
            connection.close()
        if answer.status == 200:
            assert json.loads(body) == [caller, application or destination, path], body
        return answer.status

    def await_call(self, caller, destination, status=200):
        eventually(
            lambda: self.call(caller, destination) == status, f"{caller} gets {status} from {destination}"
        )

    def connect(self, caller, destination="db"):
        """Returns a function that tells whether the connection still echoes."""

        def echoes(connection):
            with suppress(OSError):
                connection.sendall(b"\0ping")
                return connection.recv(5) == b"\0ping"

        def opened():
            self._connections.append(connection := socket.create_connection(("127.0.0.1", port), 20))
            return echoes(connection) and connection

        port = self.ports[caller, destination]
        connection = eventually(opened, f"{caller} reaches {destination}")
        return lambda: bool(echoes(connection))

    def close_connections(self):
        while self._connections:
            self._connections.pop().close()

    @contextmanager
    def calling(self, *pairs):
        """Counts the statuses of each pair's calls meanwhile."""
        counts = {pair: Counter() for pair in pairs}
        errors = []
        is_over = threading.Event()

        def work(pair):
            try:
                while not is_over.wait(0.05):
                    counts[pair][self.call(*pair)] += 1
            except AssertionError as error:
                errors.append(error)

        threads = [threading.Thread(target=work, args=(pair,)) for pair in pairs]
        for thread in threads:
            thread.start()
        try:
            yield counts
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        assert not errors

    def is_passing(self, name):
        return bool(self.server.ok("GET", f"/v1/health/connect/{name}?passing"))

    def greet(self, name):
        return ask(self.units.state_dir(name), Request(Step.GREET))

    def reload(self, name):
        done = self.units.reload(name)
        assert done.returncode == 0, done.stderr + self.log(name)

    def log(self, name):
        return self.units.services[name].log.read_text()

    def proxy_pid(self, name="main"):
        return self.units.proxies[name].pid

    def kill(self, unit, number=signal.SIGKILL):
        starts = unit.starts
        os.kill(unit.pid, number)
        eventually(lambda: unit.starts > starts, f"{unit.name} starts again")


@contextmanager
def running_machine(folder: Path, weft=STARTED):
    with ExitStack() as stack:
        machine = Machine(stack, folder, weft)
        try:
            yield machine
        except BaseException as error:
            for unit in (*machine.units.proxies.values(), *list(machine.units.services.values())[:5]):
                error.add_note(
                    f"--- {unit.name}:\n{unit.log.read_text()[-1500:] if unit.log.exists() else ''}"
                )
            raise


def statuses(counts):
    return set().union(*counts.values())
