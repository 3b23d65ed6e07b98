"""Requests to the agent's own endpoints: services, checks, maintenance, events."""

from tests.support.processes import free_port
from tests.support.waiting import eventually

from .compare import Differential, by, nothing
from .sides import NODE

TTL = {"TTL": "100s"}
READS = f"""
    agent/services agent/checks agent/service/a agent/service/b/1:x agent/service/px agent/service/none
    agent/services?filter=Service==a agent/checks?filter=Status==warning
    agent/health/service/name/a agent/health/service/name/b agent/health/service/id/c
    agent/health/service/id/c?format=text agent/health/service/name/none agent/health/service/id/none
    health/service/a health/connect/nat catalog/connect/a catalog/node/{NODE}
    agent/connect/ca/roots connect/ca/configuration agent/connect/ca/leaf/a agent/connect/ca/leaf/unregistered
    operator/raft/configuration operator/autopilot/configuration
"""


def _register(both: Differential, body: object, query: str = "") -> None:
    both.put(f"agent/service/register{query}", body)


def odd_registrations(both: Differential) -> None:
    port = free_port()  # nobody listens there
    http, tcp, rarely = (
        {"HTTP": f"http://127.0.0.1:{port}/"},
        {"TCP": f"127.0.0.1:{port}"},
        {"Interval": "1h"},
    )
    for check in (
        *({}, None, {"TTL": 100_000_000_000}, {"TTL": "10"}, {"DeregisterCriticalServiceAfter": "1m"}),
        *(TTL | it for it in ({"Interval": ""}, {"Status": "odd"}, {"Script": ""}, http | rarely)),
        *(http, http | tcp | rarely, http | rarely | {"Header": {"X": None}, "Method": "get"}),
        *({"HTTP": f"127.0.0.1:{port}/"} | rarely, {"TCP": f":{port}"} | rarely, {"Args": ["true"]} | rarely),
    ):
        _register(both, {"Name": "d", "Check": check})
    for more in (
        dict.fromkeys(("Checks", "Tags", "Meta", "Weights", "Connect", "Proxy")),
        *({"Port": it} for it in (-1, "1", 1.0)),
        *({"Address": it} for it in ("0.0.0.0", "http://host/path", "[::1]")),
        {"TaggedAddresses": {"grpc": {"Address": "grpc://10.0.0.1:9000?isSecure=false", "Port": 9000}}},
        *({"Meta": it} for it in ({"a b": "c"}, {"a": 1}, {"a": None}, {"a": "x" * 513})),
        *({"Tags": it} for it in (["x" * 3000], list(map(str, range(2000))), [None], ["x" * 300_000])),
        *({"Weights": it} for it in ({"Passing": 0, "Warning": 0}, {"Passing": 3})),
        *({"Checks": [{}]}, {"Kind": ""}, {"Kind": "connect-proxy", "Port": 9}, {"Unknown": 1}),
        {"ID": "x" * 300},
    ):
        _register(both, {"Name": "d", **more})
    for body in ({"ID": "d"}, "", "{", '{"Name": "d"} and more'):
        _register(both, body)
    both.post("agent/service/register", {"Name": "d"})
    _register(both, {"Name": "d", "Port": 8, "Connect": {"SidecarService": {"Port": port}}})
    both.get("agent/service/d-sidecar-proxy", shape=lambda body: body | {"Port": 0})
    for service_id in ("d", "x" * 300):
        both.quietly("PUT", f"agent/service/deregister/{service_id}")


def services(both: Differential) -> None:
    _register(both, {"Name": "a", "Port": 1, "Tags": ["t"], "Check": TTL})
    checks = [TTL | {"Status": "passing", "Notes": "n"}, TTL | {"CheckID": "own", "Name": "Own"}]
    _register(both, {"Name": "b", "ID": "b/1:x", "Address": "127.0.0.1", "Port": 2, "Checks": checks})
    _register(both, {"name": "c", "port": 3, "enable_tag_override": True, "check": {"ttl": "100s"}})
    _register(both, {"Name": "nat", "Port": 8, "Connect": {"Native": True}})
    proxy = {"DestinationServiceName": "a", "Upstreams": [{"DestinationName": "b", "LocalBindPort": 9191}]}
    _register(both, {"Name": "px", "Kind": "connect-proxy", "Port": 9, "Proxy": proxy})
    for check in (
        {"Name": "nc"},
        {"Name": "sc", "ID": "sc/1", "ServiceID": "a"},
        {"Name": "x", "ServiceID": "no"},
        {},
    ):
        both.put("agent/check/register", TTL | check)
    for path in ("warn/service%3Aa", "pass/service:a?note=a%20b", "warn/sc/1", "fail/own"):
        both.put(f"agent/check/{path}")
    for path in ("pass/nc", "pass/none", "pass/", "deregister/none"):
        both.put(f"agent/check/{path}")
    both.get("agent/check/pass/nc")
    both.put("agent/check/update/nc", {"Status": "odd"})
    both.put("agent/check/update/service:c", {"status": "passing", "output": "o"})
    both.settle()
    both.get(*READS.split())
    both.get("agent/members", shape=by("Name"))
    both.get("agent/self", "agent/metrics", "internal/ui/services", "internal/ui/nodes", shape=nothing)
    both.dig("nat.connect.consul SRV")


def changes(both: Differential) -> None:
    for query in ("a?enable=true&reason=why", "a", "none?enable=true"):
        both.put(f"agent/service/maintenance/{query}")
    both.put("agent/maintenance?enable=True")
    both.settle()
    both.get("health/service/a", "agent/health/service/id/a")
    both.put("agent/maintenance?enable=false")
    both.put("agent/service/maintenance/a?enable=0")
    for more, query in (({"Check": TTL}, ""), ({}, ""), ({}, "?replace-existing-checks")):
        _register(both, {"Name": "a", "Port": 11, "Tags": ["t"], **more}, query)
        both.settle()
        both.get("health/checks/a")
    for service_id in ("none", "b%2F1%3Ax"):
        both.put(f"agent/service/deregister/{service_id}")
    both.get("agent/services", "agent/checks")


def events(both: Differential) -> None:
    for target in ("other?node=nomatch", "", "x?tag=t", "x?node=(", f"deploy?node={NODE}&service=c&tag="):
        both.put(f"event/fire/{target}", "payload")
    for side in both.sides:
        eventually(lambda side=side: side.ask("GET", "event/list?name=deploy").body, "the event arrives")
    both.get("event/list", "event/list?name=none", shape=lambda rows: [it | {"LTime": 0} for it in rows])
