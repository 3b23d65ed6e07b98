"""The model's draws on real processes. Writes go through an agent and to a follower in turn."""

import http.client
import json
import re
import threading
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle

import pytest

from tests.e2e.connect.machine import Machine
from tests.guards.draws import Draws, forged_headers, headers_of, play, received_in, upstream_to
from tests.guards.model import CALLS, FORGERIES, GATEWAY_OF, PLACES, VISITS, Call
from tests.support.data_plane.ingress import SHOP, definition, pair_for, trusting
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually

pytestmark = [pytest.mark.system, pytest.mark.heavy]


class Application(BaseHTTPRequestHandler):
    def do_GET(self):
        cookie = self.headers["cookie"]
        self.send_response_only(401 if self.server.place == "auth" and not cookie else 200)
        self.send_header("x-user", cookie)
        self.send_header("x-place", self.server.place)
        self.send_header("x-received", json.dumps(received_in(self.headers.items())))
        self.end_headers()


class RunningMesh:
    def __init__(self, folder, stack):
        self.stack = stack
        for it in "east", "west":
            (folder / it).mkdir()
        east = stack.enter_context(running_servers(folder / "east", 3))
        (west,) = stack.enter_context(running_servers(folder / "west", 1)).servers
        self.agent = joining_agent(east, "vm")
        self.agent.start()
        stack.callback(self.agent.kill)
        self.entrances = cycle((self.agent, east.followers()[0]))
        self.agent.ok("PUT", "/v1/config", SHOP)
        west.ok(
            "POST",
            "/v1/peering/establish",
            self.agent.ok("POST", "/v1/peering/token", {"PeerName": "west"}) | {"PeerName": "east"},
        )
        processes = stack.enter_context(Processes(folder))
        here, there = (Machine(it, it, processes, it.folder) for it in (self.agent, west))
        self.ports = {it: free_port() for it in GATEWAY_OF}
        callers = dict.fromkeys([("web@west", "service"), *((it.call.caller, it.way) for it in FORGERIES)])
        self.upstreams = {(caller, it, way): free_port() for caller, way in callers for it in PLACES}
        for caller, way in callers:
            machine, peer = (here, "") if caller == "web" else (there, "east")
            upstreams = [
                upstream_to(it, way, self.upstreams[caller, it, way]) | {"DestinationPeer": peer}
                for it in PLACES
            ]
            machine.start_proxy(definition("web", 1, upstreams) | {"ID": f"web-{way}"})
        for it in "blog", "orders":
            here.start_proxy(definition(it, http=self._serve(it), admin=self._serve(f"{it}:admin")))
        here.start_proxy(definition("auth", self._serve("auth")))
        here.start_proxy({"Kind": "api-gateway", "Name": "edge"})
        here.start_proxy({"Kind": "ingress-gateway", "Name": "lobby"})
        self.tls = trusting()
        self.tls.check_hostname = False
        (folder / "client.pem").write_bytes(b"".join(pair_for("client.test")))
        self.tls.load_cert_chain(folder / "client.pem")

    def _serve(self, place):
        server = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Application))
        server.place = place
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        self.stack.callback(server.shutdown)
        return server.server_port

    def write(self, key, entry):
        if not entry:
            return self._do("DELETE", "/v1/config/" + "/".join(key))
        plan = self.agent.ok("POST", "/v1/mesh/plan", {"Entries": [entry]})
        if plan["Errors"]:
            assert re.search("can never match|is optional|never sees|no effect", plan["Errors"][0]["Text"])
            return None
        folder = {"Entries": [entry], "Accept": ["drift"]}
        way = ("/v1/mesh/apply", folder) if len(str(entry)) % 2 else ("/v1/config", entry)
        return self._do("PUT", *way)[0], plan["Notes"] + [it["Text"] for it in plan["Warnings"]]

    def delete_intention(self, source, destination):
        return self._do("DELETE", f"/v1/connect/intentions/exact?source={source}&destination={destination}")

    def undo(self):
        return self._newest() != self.before and self._do("PUT", f"/v1/mesh/undo/{self._newest()}")

    def _newest(self):
        return self.agent.ok("GET", "/v1/mesh/changes?limit=1")[0]["Number"]

    def _do(self, *request):
        self.before = self._newest()
        status, headers, body = next(self.entrances).call(*request)
        assert status == 200, body
        return json.loads(headers.get("X-Weft-Warnings", "[]")), None

    def agrees_with(self, model):
        with suppress(AssertionError):
            eventually(lambda: not next(self._differences(model), None), "agreement")
            return
        assert not next(self._differences(model), None), model.entries

    def _differences(self, model):
        for call in (it for it in CALLS if (*it[:2], "service") in self.upstreams):
            if (place := self._get(self.upstreams[*call[:2], "service"], "/", headers_of(call))) != (
                call.place if model.admits(call) else None
            ):
                yield call, place
        for it in FORGERIES:
            got = self._get(self.upstreams[*it.call[:2], it.way], "/", forged_headers(it), "x-received")
            wanted = model.receives(it)
            if (got != json.dumps(wanted)) if wanted else got not in (None, "no answer"):
                yield it, got
        for visit in VISITS:
            wanted = model.forwards(visit)
            is_admitted = wanted and model.admits(Call(GATEWAY_OF[visit.listener], wanted, *visit[2:]))
            place = self._get(self.ports[visit.listener], visit.path, headers_of(visit) | {"x-user": "admin"})
            if place != (wanted if is_admitted else None):
                yield visit, place

    def _get(self, port, path, headers, shown="x-place"):
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        if port == self.ports["strict"]:
            connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=self.tls)
        with closing(connection), suppress(OSError):
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.headers[shown] if response.status == 200 else None
        return "no answer"


@pytest.mark.parametrize("seeds", [range(1), pytest.param(range(1, 20), marks=pytest.mark.long)], ids=str)
def test_real_processes_match_model_on_random_entries(tmp_path, seeds):
    with ExitStack() as stack:
        mesh = RunningMesh(tmp_path, stack)
        for seed in seeds:
            # A JWT requirement of * would also hold for the checks at the authoriser.
            play(Draws(seed, mesh.ports, with_wide_jwt=False), mesh, steps=5)
