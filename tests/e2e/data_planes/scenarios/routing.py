"""Scenarios of routing."""

from tests.e2e.data_planes.data_plane_mesh import (
    GET,
    PROXIED,
    PUT,
)
from tests.e2e.data_planes.scenarios.shared import header, ignored, scenario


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
        "router",
        Routes=[
            {"Match": {"GRPC": condition}, "Destination": {"ServiceSubset": to}} for condition, to in routes
        ],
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
            {"Match": {"HTTP": {"Methods": methods}}, "Destination": {"ServiceSubset": to}}
            for methods, to in routes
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
