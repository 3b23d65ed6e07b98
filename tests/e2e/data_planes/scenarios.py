"""The scenarios that every data plane runs. The tables of docs/guides/data-planes.md come from here.

A scenario configures the mesh, yields a probe, and cleans up. The probe must come to return the expected
value in each column, or the value of a stated difference.
"""

import asyncio
import base64
import contextlib
import socket
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import NamedTuple
from uuid import uuid4

import aiohttp

from tests.e2e.data_planes.data_plane_mesh import (
    CALL_S,
    CLIENTS,
    ENVOY_TO_SERVERS,
    GET,
    LANGUAGES,
    LEAF_TTL_S,
    PROXIED,
    PROXIES,
    PUT,
    SERVERS,
)
from tests.support.identity.tokens import jwks, token
from tests.support.waiting import eventually

CALLERS = PROXIED + CLIENTS
ALL = CALLERS + SERVERS
TO_ENVOY = tuple(it for it in PROXIED if it.callee == "envoy")
FROM_GO = tuple(it for it in CLIENTS if it.caller == "go")
FROM_PYTHON = tuple(it for it in CLIENTS if it.caller == "python")
DENIED, UNAVAILABLE, LATE = "PERMISSION_DENIED", "UNAVAILABLE", "DEADLINE_EXCEEDED"
CERTIFICATE = "x-forwarded-client-cert"


class Difference(NamedTuple):
    columns: tuple
    expected: object
    cell: str  # a word for the table
    why: str
    gap: str = ""  # `weft proxies` must say this


class Scenario(NamedTuple):
    title: str
    arranged: Callable
    expected: object
    differences: tuple[Difference, ...]
    columns: tuple

    def difference(self, column):
        return next((it for it in self.differences if column in it.columns), None)


SCENARIOS = []


def scenario(title, expected, *differences, columns=CALLERS):
    return lambda run: SCENARIOS.append(
        Scenario(title, contextlib.contextmanager(run), expected, differences, columns)
    )


def ignored(key, expected, columns=CLIENTS):
    return Difference(columns, expected, "no", "gRPC lacks the feature, and ignores the setting.", key)


def header(name, **condition):
    return {"HTTP": {"Header": [{"Name": name, **condition}]}}


def allow(match=None):
    return {"Action": "allow", **(match or {"HTTP": {"PathPrefix": "/"}})}


def deny(match):
    return {"Action": "deny", **match}


def verdicts(*replies):
    """The gRPC servers answer "ok", and the other applications their name."""
    return ["ok" if it == "a" else it for it in replies]


def attempts(link, **metadata):
    """The reply, and how often instance a got the call."""
    name = uuid4().hex
    return link.call(id=name, **metadata), link.app("a").attempts[name]


def hold_calls(mesh, columns, instance="a"):
    """Opens one call in each column, and returns the futures once the instance holds them."""
    held = {}
    for link in map(mesh.links.get, columns):
        name = uuid4().hex
        held[link.column] = mesh.threads.submit(link.call, id=name, hold=1)
        eventually(lambda link=link, name=name: link.app(instance).attempts[name], "the call is open")
    return held


@contextlib.contextmanager
def critical(mesh, name):
    for plane in PROXIES:
        mesh.agent.ok("PUT", f"/v1/agent/check/fail/orders-{plane}-{name}")
    yield
    for plane in PROXIES:
        mesh.agent.ok("PUT", f"/v1/agent/check/pass/orders-{plane}-{name}")


# Routing


@scenario("Route by exact path", ["b", "a"])
def exact_path(mesh):
    mesh.route({"HTTP": {"PathExact": PUT}}, ServiceSubset="b")
    yield lambda link: [link.call(PUT), link.call(f"{PUT}All")]


@scenario("Route by path prefix, in any case", ["c", "a"])
def path_prefix(mesh):
    mesh.route({"HTTP": {"PathPrefix": "/MATRIX.echo/p", "CaseInsensitive": True}}, ServiceSubset="c")
    yield lambda link: [link.call(PUT), link.call(GET)]


@scenario("Route by path pattern", ["b", "b", "a"])
def path_pattern(mesh):
    mesh.route({"HTTP": {"PathRegex": r"(?i)/\pL+\.echo/put|/a.B/C"}}, ServiceSubset="b")
    yield lambda link: [link.call(PUT), link.call("/a.B/C"), link.call(f"{PUT}All")]


@scenario("Route by gRPC service and method, in order", ["c", "b", "a"])
def grpc_names(mesh):
    routes = (({"Service": "a.B"}, "c"), ({"Method": "Put"}, "b"))
    mesh.put(
        "router", Routes=[{"Match": {"GRPC": it}, "Destination": {"ServiceSubset": to}} for it, to in routes]
    )
    yield lambda link: [link.call("/a.B/Put"), link.call(PUT), link.call("/a.BB/Get")]


@scenario("Route by header", ["b", "a", "a"])
def header_value(mesh):
    mesh.route(header("group", Contains="beta", IgnoreCase=True), ServiceSubset="b")
    yield lambda link: [link.call(group="the-BETA-1"), link.call(group="alpha"), link.call()]


@scenario("Route by inverted header", ["c", "a", "a"])
def inverted_header(mesh):
    mesh.route(header("group", Exact="stable", Invert=True), ServiceSubset="c")
    yield lambda link: [link.call(group="beta"), link.call(group="stable"), link.call()]


@scenario("Route by missing header", ["b", "a"])
def missing_header(mesh):
    mesh.route(header("user", Present=True, Invert=True), ServiceSubset="b")
    yield lambda link: [link.call(), link.call(user="1")]


@scenario("Route by HTTP method", "c")
def http_method(mesh):
    routes = ((["GET"], "b"), (["PUT", "POST"], "c"))
    mesh.put(
        "router",
        Routes=[
            {"Match": {"HTTP": {"Methods": it}}, "Destination": {"ServiceSubset": to}} for it, to in routes
        ],
    )
    yield lambda link: link.call()


@scenario("Route by query parameter", ["/x?v=2", "/api/x?v=3"], columns=PROXIED)
def query(mesh):
    match = {"PathPrefix": "/api", "QueryParam": [{"Name": "v", "Exact": "2"}]}
    mesh.route({"HTTP": match}, "site", PrefixRewrite="/")
    yield lambda link: [link.request("/api/x?v=2"), link.request("/api/x?v=3")]


@scenario("Rewrite a prefix", "/new.Echo/Get", ignored("PrefixRewrite", GET))
def rewrite(mesh):
    mesh.route({"HTTP": {"PathPrefix": "/matrix"}}, PrefixRewrite="/new")
    yield lambda link: link.call(show="path")


@scenario("Edit headers", ["5%REQ(id)%", "none"], ignored("RequestHeaders", ["1", "1"]))
def edit_headers(mesh):
    mesh.put("splitter", Splits=[{"Weight": 100, "RequestHeaders": {"Set": {"rate": "5%REQ(id)%"}}}])
    mesh.route(RequestHeaders={"Set": {"rate": "route"}, "Remove": ["secret"]})
    yield lambda link: [link.call(show="rate", rate=1), link.call(show="secret", secret=1)]


@scenario("Mirror", ("a", True), ignored("Mirrors", ("a", False)))
def mirror(mesh):
    mesh.route(Mirrors=[{"ServiceSubset": "c", "Percent": 100}])
    yield lambda link: (link.call(id=link.column.caller), link.column.caller in link.app("c").attempts)


# Splits and balancing


def servers_of_users(link):
    """The instances that answer, and whether each user stays with one."""
    seen = [set(link.calls(4, user=uuid4())) for _ in range(10)]
    return set().union(*seen), all(len(it) == 1 for it in seen)


BY_USER = [{"Field": "header", "FieldValue": "user"}]


@scenario("Split by weight", ({"b", "c"}, True))
def split(mesh):
    mesh.put("splitter", Splits=[{"Weight": 85, "ServiceSubset": "b"}, {"Weight": 15, "ServiceSubset": "c"}])
    yield lambda link: (set(seen := link.calls(60)), seen.count("b") >= 44)


@scenario("Sticky split", ({"a", "c"}, True), ignored("Sticky", ({"a", "c"}, False)))
def sticky_split(mesh):
    mesh.put("splitter", Splits=[{"Weight": 50, "ServiceSubset": it} for it in "ac"], Sticky=BY_USER)
    yield servers_of_users


@scenario("Ring hash", ({"a", "b"}, True))
def ring_hash(mesh):
    mesh.resolve("ab", LoadBalancer={"Policy": "ring_hash", "HashPolicies": BY_USER})
    yield servers_of_users


@scenario("Weights of instances", (set("abc"), True))
def weights(mesh):
    mesh.resolve("abc", LoadBalancer={"Policy": "round_robin"})
    yield lambda link: (set(seen := link.calls(80)), 50 <= seen.count("c") <= 70)


@scenario("Prefer the caller's zone", {"b"})
def locality(mesh):
    mesh.resolve("abc", PrioritizeByLocality={"Mode": "failover"})
    yield lambda link: set(link.calls(20))


@scenario("Leave out a critical instance", {"b"})
def health(mesh):
    mesh.resolve("ab")
    with critical(mesh, "a"):
        yield lambda link: set(link.calls(20))


@scenario("Fail over", {"c"})
def failover(mesh):
    mesh.resolve("b", Failover={"b": {"Targets": [{"ServiceSubset": it} for it in "zca"]}})
    mesh.until(lambda link: set(link.calls(20)) == {"b"})
    with critical(mesh, "b"):
        yield lambda link: set(link.calls(20))


@scenario("Fail at once without an instance", UNAVAILABLE)
def no_instance(mesh):
    mesh.resolve("z")
    yield lambda link: link.call()


# Retries, time-outs and ejection


@scenario("No retry of a processed call by default", (UNAVAILABLE, 1))
def no_retry(mesh):
    yield lambda link: attempts(link, fail=1)


@scenario("Retry on a status, up to a limit", [("a", 3), (UNAVAILABLE, 3), ("INTERNAL", 1)])
def retry(mesh):
    mesh.route(NumRetries=2, RetryOn=["unavailable"])
    yield lambda link: [
        attempts(link, fail=2),
        attempts(link, fail=9),
        attempts(link, fail=1, status="INTERNAL"),
    ]


@scenario(
    "Retry elsewhere if an application is down",
    {"a"},
    Difference(
        TO_ENVOY,
        {"a", UNAVAILABLE},
        "no",
        'Envoy answers 503 for a dead application. Add `RetryOn = ["unavailable", "gateway-error"]`.',
    ),
    Difference(
        FROM_PYTHON,
        {"a", UNAVAILABLE},
        "no",
        'Python does not retry a refused stream. Add `RetryOn = ["unavailable"]`.',
    ),
)
def application_down(mesh):
    yield from stop_application(mesh)


@scenario("Retry past a dead application with a retry policy", {"a"})
def application_down_with_policy(mesh):
    mesh.route(NumRetries=2, RetryOn=["unavailable", "gateway-error"])
    yield from stop_application(mesh)


def stop_application(mesh):
    mesh.tune(Balance="round_robin", PassiveHealthCheck={"EnforcingConsecutive5xx": 0})
    mesh.resolve("ab")
    mesh.until(lambda link: "".join(link.calls(10)) in ("ab" * 5, "ba" * 5))
    for plane in PROXIES:
        mesh.apps[plane, "b"].stop()
    yield lambda link: set(link.calls(20))
    for plane in PROXIES:
        mesh.apps[plane, "b"].start()


def is_cut_short(link):
    """The mesh ends a call long before its own deadline."""
    began = time.monotonic()
    return link.call(id=uuid4(), hold=9), time.monotonic() - began < CALL_S / 2


@scenario(
    "Request time-out",
    (LATE, True),
    Difference(
        FROM_PYTHON,
        (LATE, True),
        "late",
        "Python ends a time-out one to two seconds early, so Weft adds two seconds.",
    ),
)
def timeout(mesh):
    mesh.route(ServiceSubset="b", RequestTimeout="300ms")
    mesh.until(lambda link: link.call() == "b")
    yield is_cut_short


@scenario("Time-out of one attempt", "c", ignored("PerTryTimeout", LATE))
def per_try_timeout(mesh):
    mesh.route(ServiceSubset="c", RequestTimeout="1s", PerTryTimeout="300ms", NumRetries=1, RetryOn=["reset"])
    mesh.until(lambda link: link.call() == "c")
    yield lambda link: link.call(id=uuid4(), hold=1)


def eject(mesh, **policy):
    mesh.tune(PassiveHealthCheck={"BaseEjectionTime": "3s", **policy})
    mesh.resolve("ab")
    mesh.until(lambda link: set(link.calls(10)) == {"a", "b"})
    return lambda link: set(link.calls(25, broken="b"))


@scenario(
    "Eject after failures in a row",
    {"a"},
    Difference(
        CLIENTS,
        {"a", UNAVAILABLE},
        "no",
        "gRPC ejects only by rates. Set `FailurePercent` and `Interval`.",
        "consecutive failures",
    ),
)
def ejection_in_a_row(mesh):
    yield eject(mesh, MaxFailures=2)


@scenario("Eject by the share of failures", {"a"})
def ejection_by_share(mesh):
    yield eject(
        mesh, EnforcingConsecutive5xx=0, Interval="500ms", FailurePercent=50, FailurePercentMinRequests=2
    )


# Intentions


@scenario("Deny by default", DENIED, columns=ALL)
def default_denial(mesh):
    mesh.entry("service-intentions", "*", Sources=[{"Name": it, "Action": "allow"} for it in ("we", "eb")])
    yield lambda link: link.call()


@scenario("Deny one caller, on open connections", DENIED, columns=ALL)
def denial(mesh):
    mesh.intend({"Name": "*", "Action": "allow"}, {"Name": "web", "Action": "deny"})
    yield lambda link: link.call()


@scenario(
    "A denial ends open calls",
    DENIED,
    Difference(TO_ENVOY, "a", "no", "Envoy authorises a call or a TCP connection only when it begins."),
)
def denial_of_open_calls(mesh):
    held = hold_calls(mesh, CALLERS)
    mesh.intend({"Name": "web", "Action": "deny"})
    mesh.until(lambda link: link.call() == DENIED, PROXIED)
    mesh.apps["envoy", "a"].release()
    yield lambda link: held[link.column].result()


@scenario("Intention on a path", ["ok", DENIED], columns=ALL)
def intention_on_path(mesh):
    mesh.permit(deny({"HTTP": {"PathPrefix": "/matrix.echo/p", "CaseInsensitive": True}}), allow())
    yield lambda link: verdicts(link.call(GET), link.call(PUT))


def at_each_port(link):
    return [link.call(service=it) for it in ("twin", "two.twin", "three.twin")]


@scenario("Named ports", ["a", "b", UNAVAILABLE], columns=PROXIED)
def named_ports(mesh):
    yield at_each_port


@scenario("Intention on a port", [DENIED, "b", UNAVAILABLE], columns=PROXIED)
def intention_on_port(mesh):
    mesh.permit(allow({"Port": "two"}), service="twin")
    yield at_each_port


@scenario("Move the default port", ["b", "a", "b"], columns=PROXIED)
def default_port(mesh):
    def register(order):
        for it in (mesh.definitions[f"twin-{plane}-a"] for plane in PROXIES):
            mesh.agent.ok("PUT", "/v1/agent/service/register", it | {"Ports": it["Ports"][::order]})

    def probe(link):
        replies = [link.call(service=it) for it in ("twin", "one.twin", "two.twin")]
        # The move cuts the ports' connections, so a call under way may fail. None may reach the other port.
        assert replies[1] in ("a", UNAVAILABLE) and replies[2] in ("b", UNAVAILABLE), (link.column, replies)
        return replies

    mesh.until(lambda link: link.call(service="one.twin") + link.call(service="two.twin") == "ab", PROXIED)
    register(-1)
    yield probe
    register(1)


def ask_authorizer(mesh, **check):
    mesh.entry("service-intentions", check["Service"], Sources=[{"Name": "*", "Action": "allow"}])
    check |= {"AllowedResponseHeaders": ["x-user", "x-role"], "Timeout": "10s"}
    mesh.put("defaults", planes=PROXIES + LANGUAGES, ExtAuthz=check)
    forged = {"x-user": "root", "x-role": "admin", "x_role": "admin"}
    return lambda link: [link.call(), *(link.call(authorization="ann", show=it, **forged) for it in forged)]


CHECKED = [DENIED, "ann", "none", "none"]
CANNOT_ASK = Difference(
    SERVERS, [DENIED] * 4, "denies", "A gRPC server cannot ask an authoriser.", "cannot call this authoriser"
)


@scenario("External authoriser over HTTP", CHECKED, CANNOT_ASK, columns=ALL)
def authorizer_over_http(mesh):
    yield ask_authorizer(mesh, Service="site-weft", PathPrefix="/check")


@scenario("External authoriser over gRPC", CHECKED, CANNOT_ASK, columns=ALL)
def authorizer_over_grpc(mesh):
    yield ask_authorizer(mesh, Service="twin-weft", Port="two", Protocol="grpc")


@scenario("A dead authoriser denies", [UNAVAILABLE] * 4, columns=PROXIED)
def dead_authorizer(mesh):
    yield ask_authorizer(mesh, Service="nobody")


@scenario("Intention on a gRPC method", [DENIED, "ok"], columns=ALL)
def intention_on_grpc_method(mesh):
    mesh.permit(allow({"GRPC": {"Method": "Put"}}), deny({"GRPC": {"Service": "matrix.Echo"}}), allow())
    yield lambda link: verdicts(link.call(GET), link.call(PUT))


@scenario("Intention on an HTTP method", ["ok", DENIED], columns=ALL)
def intention_on_http_method(mesh):
    mesh.permit(
        allow({"HTTP": {"Methods": ["GET"]}}), allow({"HTTP": {"Methods": ["POST"], "PathExact": GET}})
    )
    yield lambda link: verdicts(link.call(GET), link.call(PUT))


@scenario("Intention on a header with several values", ["ok", "ok", DENIED, DENIED], columns=ALL)
def intention_on_header(mesh):
    mesh.permit(deny(header("role", Exact="guest", IgnoreCase=True)), allow())
    roles = ((), ("guests",), ("Guest",), ("staff", "guest"))
    yield lambda link: verdicts(*(link.call(GET, *(("role", it) for it in values)) for values in roles))


@scenario("Intention that every value must meet", ["ok", DENIED, DENIED], columns=ALL)
def intention_on_every_value(mesh):
    mesh.permit(allow(header("role", Prefix="staff")))
    roles = (("staff-1",), ("staff", "admin"), ("admin", "staff"))
    yield lambda link: verdicts(*(link.call(GET, *(("role", it) for it in values)) for values in roles))


@scenario("Intention on an inverted header", ["ok", DENIED, DENIED], columns=ALL)
def intention_on_inverted_header(mesh):
    mesh.permit(allow(header("role", Prefix="guest", Invert=True)))
    yield lambda link: verdicts(link.call(role="staff"), link.call(role="guest-1"), link.call())


@scenario(
    "Intention on a query parameter",
    ["/?v=1", 403],
    Difference(TO_ENVOY, [403, 403], "denies", "Envoy's access rules cannot read a query.", "query"),
    columns=PROXIED,
)
def intention_on_query(mesh):
    mesh.permit(deny({"HTTP": {"QueryParam": [{"Name": "v", "Exact": "2"}]}}), allow(), service="site")
    yield lambda link: [link.request("/?v=1"), link.request("/?v=2")]


@scenario(
    "Intention with a JWT",
    ["ok", *["UNAUTHENTICATED"] * 4],
    Difference(
        TO_ENVOY,
        ["ok", *[DENIED] * 4],
        "partly",
        "Envoy answers 403 instead of 401. It denies tokens of a provider with a `Remote` key set.",
    ),
    Difference(SERVERS, [DENIED] * 5, "denies", "gRPC cannot verify a JWT.", "JWT"),
    columns=ALL,
)
def intention_with_token(mesh):
    keys = {"Local": {"JWKS": base64.b64encode(jwks("p256").encode()).decode()}}
    mesh.entry("jwt-provider", "idp", Audiences=["*"], Issuer="idp", JSONWebKeySet=keys)
    provider = {"Name": "idp", "VerifyClaims": [{"Path": ["roles"], "Value": "staff"}]}
    mesh.intend({"Name": "web", "Action": "allow"}, JWT={"Providers": [provider]})
    staff = {"roles": ["staff"]}
    tokens = (token(staff), token({"roles": "guest"}), token(staff, by="other"), token(staff | {"exp": 1}))
    yield lambda link: verdicts(*(link.call(authorization=f"Bearer {it}") for it in tokens), link.call())


@scenario("The application learns its caller", [True, "none"])
def identity(mesh):
    claimed = [(it, "spiffe://elsewhere/svc/admin") for it in (CERTIFICATE, "x-weft-peer-uri")]

    def probe(link):
        told = link.call(GET, *claimed, show=CERTIFICATE)
        return [told.endswith("/svc/web") and "admin" not in told, link.call(show="x-weft-peer-uri")]

    yield probe


# Limits and faults


@scenario(
    "Rate limit", ["RESOURCE_EXHAUSTED", "ok"], ignored("RateLimits", ["ok", "ok"], SERVERS), columns=ALL
)
def rate_limit(mesh):
    match = {"HTTP": {"PathRegex": "^/.*Put$"}}
    limit = {"Name": "puts", "Match": match, "RequestsPerSecond": 0.01, "Burst": 2, "PerCaller": True}
    mesh.put("rate-limits", planes=PROXIES + LANGUAGES, Limits=[limit])
    yield lambda link: verdicts(link.call(PUT), link.call(GET))


@scenario("Inject a fault", ["ABORTED", "ok"], ignored("Faults", ["ok", "ok"], SERVERS), columns=ALL)
def fault(mesh):
    ends = (datetime.now(UTC) + timedelta(minutes=10)).strftime("%Y-%m-%dT%H:%M:%SZ")
    faults = [
        {
            "Name": source,
            "Match": {"Sources": [source], "HTTP": {"PathExact": path}},
            "Percent": 100,
            "Abort": {"GRPCStatus": 10},
            "EndsAt": ends,
        }
        for source, path in (("audit", GET), ("web", PUT))
    ]
    mesh.put("faults", planes=PROXIES + LANGUAGES, Faults=faults)
    yield lambda link: verdicts(link.call(PUT), link.call(GET))


# Other protocols


@scenario("WebSocket", "HELLO", columns=PROXIED)
def websocket(mesh):
    async def talk(port):
        async with aiohttp.ClientSession() as session, session.ws_connect(f"http://127.0.0.1:{port}") as ws:
            await ws.send_str("hello")
            return await ws.receive_str(timeout=CALL_S)

    yield lambda link: asyncio.run(talk(link.port("site")))


@scenario("TCP, declared", "none", columns=PROXIED)
def declared_tcp(mesh):
    mesh.put("defaults", "site", Protocol="tcp")
    yield lambda link: link.request(show=CERTIFICATE)  # no proxy has parsed the request


def reaches_application(link):
    """Sends bytes that are not HTTP. The application's complaint names its server."""
    try:
        with socket.create_connection(("127.0.0.1", link.port("site")), CALL_S) as conn:
            conn.sendall(b"\x00\x01 not a request\r\n\r\n")
            return b"aiohttp" in conn.recv(4096)
    except (ConnectionResetError, BrokenPipeError):
        return False


@scenario("TCP, detected", True, columns=PROXIED)
def detected_tcp(mesh):
    yield reaches_application


@scenario("Refuse TCP where intentions read requests", False, columns=PROXIED)
def unparsed_bytes(mesh):
    mesh.permit(allow(header("role", Present=True, Invert=True)), service="site")
    yield reaches_application


# Keep-alives


QUIET_MS = 11_000  # a gRPC client sends its first PING after 10 s, and Envoy one in each second


def is_connected(link):
    return set(link.calls(3)) in ({"c"}, {"ok"})


def call_through_relays(mesh, columns):
    """Callers must connect again. A new connection has at least half of a certificate's life before it."""
    mesh.entry("service-defaults", "web", KeepAliveTimeout="3s")
    mesh.resolve("c")
    mesh.until(is_connected, columns)
    for relay in mesh.relays.values():
        relay.close_connections()


def forget_flows(mesh, columns, *, acknowledges):
    """An open call fails before its deadline, and a new connection takes the next one."""
    call_through_relays(mesh, columns)
    mesh.until(is_connected, columns)
    held = hold_calls(mesh, columns, "c")
    for plane in PROXIES:
        mesh.relays[plane].forget(acknowledges=acknowledges)
    yield lambda link: (held[link.column].result(), link.call())
    for plane in PROXIES:
        mesh.apps[plane, "c"].release()
        mesh.relays[plane].close_connections()


NEEDS_OPTIONS = "The application must set gRPC's [keep-alive options](proxyless-grpc.md#keep-alives)."


@scenario(
    "Leave a dead connection",
    (UNAVAILABLE, "c"),
    Difference(CLIENTS, (UNAVAILABLE, "c"), "option", NEEDS_OPTIONS, "KeepAliveTimeout"),
)
def dead_connection(mesh):
    yield from forget_flows(mesh, CALLERS, acknowledges=True)


@scenario("The same, by TCP alone where gRPC is declared", (UNAVAILABLE, "c"), columns=PROXIED)
def dead_connection_to_grpc(mesh):
    mesh.put("defaults", Protocol="grpc")
    yield from forget_flows(mesh, PROXIED, acknowledges=False)


@scenario("A quiet stream outlives the keep-alives", True, columns=ALL + ENVOY_TO_SERVERS)
def quiet_stream(mesh):
    """A gRPC server would end the stream at Envoy's fourth PING."""

    def wait_quietly(link):
        eventually(partial(is_connected, link), f"{link.column} has connected again", CALL_S)
        return link.call(GET, ("wait-ms", str(QUIET_MS)))

    mesh.put("defaults", planes=LANGUAGES, Protocol="grpc")
    call_through_relays(mesh, ALL + ENVOY_TO_SERVERS)
    replies = mesh.each(wait_quietly, ALL + ENVOY_TO_SERVERS)
    yield lambda link: replies[link.column] in ("c", "ok") or replies[link.column]


# Operations


GO_RACE = "unknown cluster selected for RPC"  # still possible if a busy machine stalls Go between the steps


@scenario(
    "Move traffic without a failed call",
    set("abc"),
    Difference(
        FROM_GO,
        set("abc"),
        "late",
        "Go fails calls to a target that it has only just learned. So Weft announces a target 250 ms early.",
    ),
)
def move_traffic(mesh):
    seen = {it: set() for it in CALLERS}

    def has_moved(subset, link):
        for _ in range(5):
            if (reply := link.call()) != UNAVAILABLE or GO_RACE not in link.last_error:
                seen[link.column].add(reply)
        return reply == subset

    for subset in "bcabc":
        written = mesh.threads.submit(mesh.resolve, subset)
        mesh.until(partial(has_moved, subset))
        written.result()
    yield lambda link: seen[link.column]


@scenario("Drain without a failed call", ("a", {"b"}))
def drain(mesh):
    mesh.resolve("a", Failover={"a": {"ServiceSubset": "b"}})
    held, seen = hold_calls(mesh, CALLERS), set()
    drains = [mesh.threads.submit(mesh.weft, "drain", f"orders-{it}-a", "--keep") for it in PROXIES]
    mesh.until(lambda link: seen.add(reply := link.call()) or reply == "b", PROXIED)
    assert not any(it.done() for it in drains), "the command waits for the open calls"
    for plane in PROXIES:
        mesh.apps[plane, "a"].release()
    for it in drains:
        it.result()
    assert seen <= {"a", "b"}
    found = mesh.each(lambda link: (held[link.column].result(), set(link.calls(10))))
    yield lambda link: found[link.column]
    for plane in PROXIES:
        mesh.weft("maint", "--disable", "--service", f"orders-{plane}-a")


def replies_during(link, seconds):
    seen, end = set(), time.monotonic() + seconds
    while time.monotonic() < end:
        seen.update(verdicts(link.call()))
        time.sleep(0.1)
    return seen


@scenario("Rotate the root and all certificates without a failed call", ({"ok"}, True), columns=ALL)
def rotation(mesh):
    before = mesh.each(lambda link: link.call(show=CERTIFICATE))
    mesh.weft("ca", "rotate")
    seen = mesh.each(lambda link: replies_during(link, LEAF_TTL_S + 1), ALL)  # all old leaves expire
    mesh.resolve("c")  # this needs new handshakes
    mesh.until(lambda link: link.call() == "c")
    yield lambda link: (seen[link.column], link.call(show=CERTIFICATE) != before.get(link.column))


@scenario(
    "Lose server and agent without a failed call, then follow changes again", ({"ok"}, DENIED), columns=ALL
)
def control_plane_loss(mesh):
    mesh.server.kill()
    mesh.agent.kill()
    seen = mesh.each(lambda link: replies_during(link, 2), ALL)
    mesh.server.start()
    mesh.agent.start()
    mesh.resolve("b")
    mesh.until(lambda link: link.call() == "b")
    mesh.intend({"Name": "web", "Action": "deny"})
    yield lambda link: (seen[link.column], link.call())
