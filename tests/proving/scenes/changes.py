"""Ten services, and good and bad changes of their entries under `weft apply --watch`.

Each service answers in 20 to 40 ms. 2 % of its calls get 500 and 3 % get 404, which the watch must tolerate.
"""

import json
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection

from tests.proving.scene import CALLER, Scene

scene = Scene("changes", needs=("postgres",), by_name=True, on_request=True)
PORTS = {f"shelf{it}": 8700 + it for it in range(10)}
UNDONE_WITHIN_S = 15
APPLICATION = """
import random, sys, threading, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Shelf(BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(random.uniform(0.02, 0.04))
        self.send_response_only(int(self.path[1:]) if self.path[1:].isdigit() else 404)
        self.send_header("Content-Length", 0)
        self.end_headers()

for port in sys.argv[1:]:
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", int(port)), Shelf).serve_forever).start()
"""


def entry(kind, name, **fields):
    return {"Kind": f"service-{kind}", "Name": name, **fields}


def router(name, **destination):
    return entry("router", name, Routes=[{"Destination": destination}])


OTHER_PATH = {"Action": "allow", "HTTP": {"PathPrefix": "/items"}}
REWRITE = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"PrefixRewrite": "/v2/"}}
FAULT = {"Name": "drill", "Percent": 50, "Abort": {"HTTPStatus": 503}, "EndsAt": "2099-01-01T00:00:00Z"}
BAD = {
    "a typo in a target": [router("shelf0", Service="shefl0")],
    "a deny of the database": [entry("intentions", "postgres", Sources=[{"Name": CALLER, "Action": "deny"}])],
    "a time-out that is too short": [router("shelf1", RequestTimeout="10ms")],
    "a split to an empty subset": [
        entry("resolver", "shelf2", Subsets={"v2": {"Filter": "Service.Meta.version == v2"}}),
        entry("splitter", "shelf2", Splits=[{"Weight": 50}, {"Weight": 50, "ServiceSubset": "v2"}]),
    ],
    "a redirect without an intention": [entry("resolver", "shelf3", Redirect={"Service": "postgres"})],
    "a permission for the wrong path": [
        entry("intentions", "shelf4", Sources=[{"Name": "picker", "Permissions": [OTHER_PATH]}])
    ],
    "a rate limit that is too low": [
        entry("rate-limits", "shelf5", Limits=[{"Name": "all", "RequestsPerSecond": 1}])
    ],
    "a forgotten fault": [entry("faults", "shelf6", Faults=[FAULT])],
    "the wrong protocol": [entry("defaults", "shelf7", Protocol="grpc")],
    "a wrong rewrite": [entry("router", "shelf8", Routes=[REWRITE])],
}


def harmless(name):
    allow = {"Name": "picker", "Action": "allow"}
    gets = {"Name": "picker", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}
    subsets = {"all": {}, "also": {}}
    return [
        router(name, RequestTimeout="5s"),
        router(name, NumRetries=2, RetryOnStatusCodes=[500]),
        router(name, RequestHeaders={"Set": {"x-team": "shop"}}),
        entry("defaults", name, Protocol="http"),
        entry("resolver", name, Subsets=subsets, DefaultSubset="all"),
        entry("splitter", name, Splits=[{"Weight": 50, "ServiceSubset": it} for it in subsets]),
        entry("rate-limits", name, Limits=[{"Name": "all", "RequestsPerSecond": 1000}]),
        entry("intentions", name, Sources=[gets]),
        entry("intentions", name, Sources=[allow, {"Name": "stranger", "Action": "deny"}]),
        entry("resolver", name, Subsets=subsets, LoadBalancer={"Policy": "random"}),
    ]


@scene.starts
def start(mesh):
    mesh.back.write("shelves.py", APPLICATION)
    mesh.start(mesh.back, "shelves", f"python3 shelves.py {' '.join(map(str, PORTS.values()))}")
    for name, port in PORTS.items():
        mesh.back.run(f"weft enable {name} --port {port} --token-file services.token")
        mesh.weft(f"intention create picker {name}")
    mesh.until(lambda: all(map(mesh.is_passing, PORTS)), "all shelves are healthy")
    upstreams = " ".join(f"--upstream {name}={port}" for name, port in PORTS.items())
    mesh.front.run(f"weft enable picker {upstreams} --token-file services.token")


@scene.client(source="picker", steady=True)
def picker(log):
    def call(port):
        (status,) = random.choices((200, 404, 500), (95, 3, 2))
        with closing(HTTPConnection("127.0.0.1", port, timeout=3)) as connection:
            connection.request("GET", f"/{status}")
            if (got := connection.getresponse().status) != status:
                raise ConnectionError(f"port {port} answered {got}")
        log.write("call")

    with ThreadPoolExecutor(len(PORTS)) as threads:
        list(threads.map(log.keep_pace, (partial(call, it) for it in PORTS.values())))


def applied(mesh, folder, entries, watch):
    for at, it in enumerate(entries):
        mesh.front.write(f"{folder}/{at}.json", json.dumps(it))
    is_verdict = "[ $? = 4 -o $? = 5 ]"  # undone, or in need of attention
    return json.loads(mesh.weft(f"apply {folder} --watch {watch} --format json || {is_verdict}"))


def failures_since(mesh, since):
    events = (
        json.loads(line)
        for it in mesh.front.path("/var/log").glob("*.jsonl")
        for line in it.read_text().split("\n")[:-1]
    )
    return sorted(it["at"] for it in events if it["kind"] == "failure" and it["at"] > since)


def undo_of(mesh, what, entries):
    """Returns whether the change was undone in time. The time runs until the command has said so."""
    began, before = time.monotonic(), mesh.get("/v1/mesh/entries")
    done = applied(mesh, what.replace(" ", "-"), entries, "30s")
    ended = time.monotonic()
    time.sleep(3)
    failures = failures_since(mesh, began) or [began]
    took_s = max(ended, failures[-1]) - failures[0]
    warnings = [it["Text"] for it in done["Warnings"] + done["Traffic"] if it.get("Effect") != "touched"]
    mesh.tell(
        f"{what}: {done['Watch']['Outcome']} {took_s:.1f} s after the first of {len(failures)} failures"
    )
    mesh.tell(f"  plan: {warnings[0] if warnings else 'no warning'}")
    mesh.tell(f"  watch: {done['Watch']['Reason']}")
    return mesh.get("/v1/mesh/entries") == before and took_s <= UNDONE_WITHIN_S


@scene.step("changes", "postgres", for_s=5, kept=True)
def bad_changes(mesh):
    time.sleep(30)  # the calls to compare with
    missed = [what for what, entries in BAD.items() if not undo_of(mesh, what, entries)]
    assert not missed, f"not undone in time: {missed}"


@scene.step("changes", for_s=5)
def bad_change_and_leader_dies(mesh):
    time.sleep(10)
    leader, began = mesh.leader(), time.monotonic()
    pid = mesh.main_pid(leader, "weft-server")
    with ThreadPoolExecutor() as threads:
        undone = threads.submit(
            undo_of, mesh, "a typo while the leader dies", [router("shelf9", Service="shefl9")]
        )
        while not (undone.done() or failures_since(mesh, began)):
            time.sleep(0.02)
        leader.run(f"kill -KILL {pid}")
        assert undone.result(), "not undone in time"
    number = json.loads(mesh.get("/v1/mesh/changes"))[0]["Undoes"]
    journals = "".join(mesh.journal(it) for it in mesh.servers if it is not leader)
    assert f'"change":{number},"outcome":"undone"' in journals, "the leader undid it before it died"


@scene.step()
def harmless_changes(mesh):
    def change(name):
        return [applied(mesh, name, [it], "15s")["Watch"] for it in harmless(name)]

    time.sleep(15)
    with ThreadPoolExecutor(len(PORTS)) as threads:
        watches = [it for some in threads.map(change, PORTS) for it in some]
    mesh.tell(str(dict(Counter(it["Outcome"] for it in watches))))
    assert not (others := [it for it in watches if it["Outcome"] != "good"]), others


@scene.step()
def learn_default_deny(mesh):
    def job(name):
        curl = "curl -s -o /dev/null -w status=%{http_code} 127.0.0.1:8799/200"
        return mesh.front.run(
            f"weft run --service {name} --upstream shelf0=8799 --token-file services.token -- {curl}"
        )

    def restart_servers():
        for it in mesh.servers:
            mesh.restart_server(it)

    mesh.weft("intention create --deny stranger intruders")  # a judge sees to it that this holds throughout
    for it in mesh.servers:
        it.run("""echo 'default_intention = "allow"' >> /etc/weft/server.toml""")
    restart_servers()
    for name in *PORTS, "postgres":
        mesh.get(f"/v1/config/service-intentions/{name}", flags="--request DELETE")
    mesh.weft("intention audit")
    assert "status=200" in job("monthly")
    restart_servers()
    time.sleep(15)
    mesh.tell(
        mesh.weft("intention learn learned").partition("Files written")[0].replace("\n", "\n          ")
    )
    mesh.tell(mesh.weft("apply learned --watch 15s").splitlines()[-1])
    assert "status=200" in job("monthly")
    assert "status=403" in job("newcomer")
