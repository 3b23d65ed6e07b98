"""Scenarios of intentions."""

import base64

from tests.e2e.data_planes.data_plane_mesh import (
    GET,
    LANGUAGES,
    PROXIED,
    PROXIES,
    PUT,
    SERVERS,
)
from tests.e2e.data_planes.scenarios.shared import (
    ALL,
    CALLERS,
    CERTIFICATE,
    DENIED,
    TO_ENVOY,
    UNAVAILABLE,
    Difference,
    allow,
    deny,
    header,
    hold_calls,
    scenario,
    verdicts,
)
from tests.support.identity.tokens import jwks, token


@scenario("Deny by default", DENIED, columns=ALL)
def default_denial(mesh):
    mesh.entry(
        "service-intentions", "*", Sources=[{"Name": name, "Action": "allow"} for name in ("we", "eb")]
    )
    yield lambda link: link.call()


@scenario("Deny one caller, on open connections", DENIED, columns=ALL)
def denial(mesh):
    mesh.intend({"Name": "*", "Action": "allow"}, {"Name": "web", "Action": "deny"})
    yield lambda link: link.call()


@scenario(
    "A denial closes open calls",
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
    return [link.call(service=name) for name in ("twin", "two.twin", "three.twin")]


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
        for definition in (mesh.definitions[f"twin-{plane}-a"] for plane in PROXIES):
            mesh.agent.ok(
                "PUT", "/v1/agent/service/register", definition | {"Ports": definition["Ports"][::order]}
            )

    def probe(link):
        replies = [link.call(service=name) for name in ("twin", "one.twin", "two.twin")]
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
    return lambda link: [
        link.call(),
        *(link.call(authorization="ann", show=field, **forged) for field in forged),
    ]


CHECKED = [DENIED, "ann", "none", "none"]
CANNOT_ASK = Difference(
    SERVERS, [DENIED] * 4, "denies", "A gRPC server cannot ask an authorizer.", "cannot call this authorizer"
)


@scenario("External authorizer over HTTP", CHECKED, CANNOT_ASK, columns=ALL)
def authorizer_over_http(mesh):
    yield ask_authorizer(mesh, Service="site-weft", PathPrefix="/check")


@scenario("External authorizer over gRPC", CHECKED, CANNOT_ASK, columns=ALL)
def authorizer_over_grpc(mesh):
    yield ask_authorizer(mesh, Service="twin-weft", Port="two", Protocol="grpc")


@scenario("A dead authorizer denies", [UNAVAILABLE] * 4, columns=PROXIED)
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
    yield lambda link: verdicts(*(link.call(GET, *(("role", role) for role in values)) for values in roles))


@scenario("Intention that every value must meet", ["ok", DENIED, DENIED], columns=ALL)
def intention_on_every_value(mesh):
    mesh.permit(allow(header("role", Prefix="staff")))
    roles = (("staff-1",), ("staff", "admin"), ("admin", "staff"))
    yield lambda link: verdicts(*(link.call(GET, *(("role", role) for role in values)) for values in roles))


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
    yield lambda link: verdicts(
        *(link.call(authorization=f"Bearer {bearer}") for bearer in tokens), link.call()
    )


@scenario("The application learns its caller", [True, "none"])
def identity(mesh):
    claimed = [(field, "spiffe://elsewhere/svc/admin") for field in (CERTIFICATE, "x-weft-peer-uri")]

    def probe(link):
        told = link.call(GET, *claimed, show=CERTIFICATE)
        return [told.endswith("/svc/web") and "admin" not in told, link.call(show="x-weft-peer-uri")]

    yield probe
