"""A service in each state: what the pages and the commands say of it must agree with what a client gets."""

import http.client
import json
import re
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import pytest

from tests.support.forking import WEFT
from tests.support.real_processes.dev_mesh import HOST, DevMesh
from tests.support.waiting import eventually
from tests.ui.browser import visit

pytestmark = pytest.mark.long

CALL_GAP_S = 0.4
SETTLE_S = 90
BAD = ("down", "failing", "denied")


class Application(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(self.server.health if self.path == "/health" else self.server.status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Service:
    def __init__(self, mesh, stack, name, state):
        self.mesh = mesh
        self.name = name
        self.apps = [stack.enter_context(application()) for _ in range(state.instances)]
        self.members = []
        for number, app in enumerate(self.apps, 1):
            check = {"HTTP": f"http://{HOST}:{app.server_port}/health", "Interval": "1s"}
            check = check if state.has_check else None
            self.members.append(mesh.add(name, number, app_port=app.server_port, check=check))
        self.put("config", Kind="service-intentions", Name=name, Sources=[{"Name": "web", "Action": "allow"}])

    def put(self, path, **body):
        self.mesh.registry._ask("PUT", path, body or None)

    def stop_application(self):
        self.apps[0].shutdown()
        self.apps[0].server_close()

    def kill_sidecar(self):
        self.mesh.kill(self.members[0].sidecar)


@contextmanager
def application():
    with ThreadingHTTPServer((HOST, 0), Application) as server:
        server.health = server.status = 200
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.shutdown()


class State(NamedTuple):
    enter: Callable[[Service], object]
    can_serve: int | None  # how many instances; None if each is well, and something else fails the calls
    instances: int = 1
    has_check: bool = True
    shows_without_calls: bool = True


STATES = {
    "well": State(lambda _: None, 1),
    "warned": State(lambda it: setattr(it.apps[0], "health", 429), None),
    "stopped": State(Service.stop_application, 0),
    "unchecked": State(Service.stop_application, 0, has_check=False, shows_without_calls=False),
    "unproxied": State(Service.kill_sidecar, 0),
    "halved": State(Service.kill_sidecar, 1, instances=2),
    "maintained": State(lambda it: it.put(f"agent/service/maintenance/{it.name}-1?enable=true"), 0),
    "erring": State(lambda it: setattr(it.apps[0], "status", 500), None, shows_without_calls=False),
    "barred": State(
        lambda it: it.put(
            "config", Kind="service-intentions", Name=it.name, Sources=[{"Name": "web", "Action": "deny"}]
        ),
        None,
        shows_without_calls=False,
    ),
    "misrouted": State(
        lambda it: it.put(
            "config",
            Kind="service-resolver",
            Name=it.name,
            DefaultSubset="gone",
            Subsets={"gone": {"Filter": "Service.Meta.version == gone"}},
        ),
        None,
        shows_without_calls=False,
    ),
}


class Views:
    """The pages and the commands that tell of a service's health."""

    def __init__(self, tab, mesh):
        self.tab = tab
        self.mesh = mesh

    def weft(self, *words):
        command = [*WEFT, *words, "--http-addr", self.mesh.registry.http]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout

    def open(self, address):
        visit(self.tab, f"http://{self.mesh.registry.http}/ui/{address}")

    def headlines(self):
        """For each service, the text of each view that has a line on it."""
        lines = {name: {} for name in STATES}
        self.open("services")
        for name in STATES:
            lines[name]["list"] = self.tab.get_by_role("row", name=re.compile(f"^{name} ")).inner_text()
        for name in STATES:
            self.open(f"service?name={name}")
            lines[name]["page"] = self.tab.locator(".stats").first.inner_text()
        for row in json.loads(self.weft("graph", "--format", "json"))["Services"]:
            if row["Name"] in lines:
                lines[row["Name"]]["graph"] = f"{row['State']} {row['Healthy']} of {row['Instances']}"
        return lines

    def needing_attention(self):
        self.open("mesh")
        return set(re.findall(r"[a-z]+", self.tab.locator(".findings").first.inner_text())) & STATES.keys()

    def in_status(self):
        return set(re.findall(r"[a-z]+", self.weft("status", "--format", "json"))) & STATES.keys()


@contextmanager
def calling(web):
    """Calls each service steadily. Yields, by service, whether its calls have succeeded."""
    outcomes = {name: set() for name in STATES}
    has_ended = threading.Event()

    def keep_calling(name):
        while not has_ended.wait(CALL_GAP_S):
            with closing(http.client.HTTPConnection(web.to(name), timeout=30)) as connection:
                connection.request("GET", "/")
                with connection.getresponse() as response:
                    outcomes[name].add(response.status == 200)

    with ThreadPoolExecutor(len(STATES)) as threads:
        callers = threads.map(keep_calling, STATES)
        try:
            yield outcomes
        finally:
            has_ended.set()
        list(callers)


def disagreements(views, served, *, has_calls):
    shown = {name for name, state in STATES.items() if has_calls or state.shows_without_calls}
    found = []
    for name, lines in views.headlines().items():
        state = STATES[name]
        for view, line in lines.items() if name in shown else ():
            words = re.sub(rf"^{name}\s", "", line.lower())
            if any(re.search(rf"\b{word}\b", words.partition(" of ")[0]) for word in BAD) == served[name]:
                found.append(f"{view}: {name} is served: {served[name]}, but {line!r}")
            if state.can_serve is not None and f"{state.can_serve} of {state.instances}" not in line:
                found.append(f"{view}: {state.can_serve} of {name} can serve, but {line!r}")
    down = {name for name in shown if not served[name]}
    for view, named in ("attention", views.needing_attention()), ("status", views.in_status()):
        # A deny that an operator has written is no problem, and nor is a maintenance that fails no call.
        intended = {"barred"} if has_calls else {"maintained"}
        missing = down - named - (intended if view == "status" else set())
        found += [f"{view} lacks {missing}"] * bool(missing) + [f"{view} blames well"] * ("well" in named)
    return found


def assert_agreement(views, served, *, has_calls):
    found = []

    def agrees():
        found[:] = disagreements(views, served, has_calls=has_calls)
        return not found

    try:
        eventually(agrees, "the views agree with the client", SETTLE_S)
    finally:
        print("\n".join(found))


def test_every_headline_agrees_with_what_a_client_gets(tab, tmp_path):
    with ExitStack() as stack:
        mesh = DevMesh(tmp_path)
        stack.callback(mesh.close)
        services = {name: Service(mesh, stack, name, state) for name, state in STATES.items()}
        web = mesh.add("web", upstreams=list(STATES), app_port=services["well"].apps[0].server_port)
        mesh.wait(web, *(member for service in services.values() for member in service.members))
        for name, state in STATES.items():
            state.enter(services[name])
        views = Views(tab, mesh)
        served = {name: name in ("well", "warned", "halved") for name in STATES}
        assert_agreement(views, served, has_calls=False)

        with calling(web) as outcomes:
            assert_agreement(views, served, has_calls=True)
        assert outcomes == {name: {is_served} for name, is_served in served.items()}
