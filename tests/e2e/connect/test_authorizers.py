"""A gRPC authoriser's answers have the same effect at Envoy, at a sidecar and at a gateway."""

import http.client
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

import grpc

from tests.support.data_plane.ingress import gateway, listener, route, rule
from tests.support.processes import free_port
from tests.support.waiting import eventually
from weft.pb.vendor.envoy.v3.auth_pb2 import CheckRequest, CheckResponse

APPEND, REPLACE = {"append": {"value": True}}, {"append": {"value": False}}
ACTIONS = ("APPEND_IF_EXISTS_OR_ADD", "ADD_IF_ABSENT", "OVERWRITE_IF_EXISTS_OR_ADD", "OVERWRITE_IF_EXISTS")
HOW = {"append": APPEND, "replace": REPLACE, **{it: {"append_action": it} for it in ACTIONS}}


def header(name, value="new", **how):
    return {"header": {"key": name, "value": value}, **how}


def ok(*headers, **more):
    return {"ok_response": {"headers": headers, **more}}


def denied(*headers, **more):
    return {"status": {"code": 7}, "denied_response": {"headers": headers, **more}}


ANSWERS = {  # the client and the application each send x-a, but no x-b
    "empty": {},
    **{f"request {name}": ok(header("x-a", **it), header("x-b", **it)) for name, it in HOW.items()},
    **{
        f"response {name}": ok(response_headers_to_add=[header("x-a", **it), header("x-b", **it)])
        for name, it in HOW.items()
    },
    "set twice": ok(header("x-a", "1"), header("x-a", "2")),
    "append, then set": ok(header("x-b", "1", **APPEND), header("x-b", "2")),
    "set and remove": ok(header("x-b"), headers_to_remove=["x-a", "x-b", "host", ":path"]),
    "host": ok(header("host", "other.test")),
    "authority": ok(header(":authority", "other.test")),
    "path": ok(header(":path", "/other?z=1")),
    "query": ok(
        query_parameters_to_set=[{"key": it, "value": "new"} for it in "ac"], query_parameters_to_remove=["b"]
    ),
    "no query left": ok(query_parameters_to_remove=["a", "b"]),
    "denied": {"status": {"code": 16}},
    "denied with headers": denied(header("x-a", "1"), header("x-a", "2"), status={"code": 401}),
    "denied with ok_response": ok(header("x-a")) | {"status": {"code": 7}},
    "unavailable": grpc.StatusCode.UNAVAILABLE,
    "OK with denied_response": {"denied_response": {"status": {"code": 401}}},
    "unknown": grpc.StatusCode.UNKNOWN,
    "method": ok(header(":method", "GET")),
}
STRICTER = {"OK with denied_response": 401, "unknown": 503, "method": 503}  # the guide gives the reasons


def check(data, context):
    answer = ANSWERS[CheckRequest.FromString(data).attributes.request.http.headers["x-case"]]
    return (
        CheckResponse(**answer).SerializeToString() if isinstance(answer, dict) else context.abort(answer, "")
    )


class Echo(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        self.send_response_only(200)
        self.send_header("x-a", "own")
        self.send_header(
            "x-seen",
            json.dumps(
                [path, sorted(parse_qs(query).items()), *map(self.headers.get_all, ("host", "x-a", "x-b"))]
            ),
        )
        self.end_headers()


def seen(port, case):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request(
                "GET", "/some/page?a=1&b=2&a=3", headers={"host": "shop.test", "x-a": "own", "x-case": case}
            )
            response = connection.getresponse()
        except OSError:
            return (0,)
        return response.status, *map(response.headers.get_all, ("x-seen", "x-a", "x-b"))


def test_ext_authz_behaves_identically_at_envoy_sidecar_and_gateway(machine):
    with ExitStack() as stack:
        methods = {"Check": grpc.unary_unary_rpc_method_handler(check)}
        handler = grpc.method_handlers_generic_handler("envoy.service.auth.v3.Authorization", methods)
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(2)), [handler])
        machine.add("policy", port=server.add_insecure_port("127.0.0.1:0"), protocol="grpc").start_sidecar()
        server.start()
        stack.callback(server.stop, 0)
        app = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Echo))
        threading.Thread(target=app.serve_forever, args=(0.05,)).start()
        stack.callback(app.shutdown)
        ports = {it: free_port() for it in ("envoy", "sidecar", "gateway")}
        guard = {
            "ExtAuthz": {"Service": "policy", "Protocol": "grpc", "FailureModeAllow": True, "Timeout": "30s"}
        }
        machine.intention("*", "*", "allow")
        for entry in (
            *({"Kind": "service-defaults", "Name": it, **guard} for it in ("envoy", "sidecar")),
            gateway(*(listener(port, Name=name) for name, port in ports.items())),
            *(
                route(
                    rule("/", it, **guard if it == "gateway" else {}),
                    Name=it,
                    Parents=[{"Name": "edge", "SectionName": it}],
                )
                for it in ports
            ),
        ):
            machine.agent.ok("PUT", "/v1/config", entry)
        for name in ports:
            instance = machine.add(name, port=app.server_port)
            instance.start_envoy() if name == "envoy" else instance.start_sidecar()
        machine.start_proxy({"Kind": "api-gateway", "Name": "edge"})
        eventually(
            lambda: all((seen(it, "denied")[0], seen(it, "empty")[0]) == (403, 200) for it in ports.values()),
            "all ask",
        )
        results = {case: [seen(it, case) for it in ports.values()] for case in ANSWERS}
    for case, status in STRICTER.items():
        assert [it[0] for it in results.pop(case)] == [200, status, status], case
    assert not (different := {case: it for case, it in results.items() if it != it[:1] * 3}), json.dumps(
        different
    )
