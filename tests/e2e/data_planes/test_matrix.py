"""Runs every scenario through every data plane. With `-s`, it prints how long each took to hold."""

import asyncio
import base64
import itertools
import json
import time
from contextlib import ExitStack, suppress

import pytest

from tests.e2e.data_planes.apps import mirror_app
from tests.e2e.data_planes.data_plane_mesh import (
    CLIENTS,
    GET,
    LANGUAGES,
    PROXIED,
    PROXIES,
    Column,
    DataPlaneMesh,
)
from tests.e2e.data_planes.scenarios import SCENARIOS
from tests.e2e.data_planes.scenarios.intentions import ask_authorizer
from tests.e2e.data_planes.scenarios.shared import DENIED, UNAVAILABLE, allow, deny, header
from tests.sidecar.gateways.jwt_rules import CLAIM_TESTS, CLAIM_VALUES, PROVIDER, bearing, requires
from tests.support.identity.tokens import jwks, token
from tests.support.protocols.raw_h2 import Refused, client_context, raw_connection
from tests.support.waiting import eventually

SETTLE_S = 30


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ExitStack() as stack:
        yield DataPlaneMesh(stack, tmp_path_factory.mktemp("xds"))


@pytest.fixture
def mesh(running):
    running.reset()
    yield running
    assert not [it for it in running.proxies() if it["Refused"]]


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda it: it.arranged.__name__)
def test_data_planes_behave_alike_except_documented_differences(mesh, scenario):
    def trouble(link):
        difference = scenario.difference(link.column)
        expected = (difference or scenario).expected
        if difference and difference.gap:
            eventually(lambda: difference.gap in mesh.gaps(link.column), f"{link.column} reports the gap")
        end = time.monotonic() + SETTLE_S
        # One probe alone may have seen a configuration that was still changing.
        while (found := probe(link)) != expected or (found := probe(link)) != expected:
            if time.monotonic() > end:
                return f"{link.column}: {found}, not {expected} (last error: {link.last_error})"
            time.sleep(0.02)
        return ""

    began = time.monotonic()
    with scenario.arranged(mesh) as probe:
        troubles = mesh.each(trouble, scenario.columns).values()
        print(f"{scenario.title}: {len(troubles)} columns, {time.monotonic() - began:.2f} s")
    assert not any(troubles), "\n".join(filter(None, troubles))


def test_deny_takes_effect_without_intermediate_errors(mesh):
    """Prints the time from the write to the first denied call, for one called side at a time."""
    for link in (it for it in mesh.links.values() if it.column.caller == "weft"):
        began, sources = time.monotonic(), [{"Name": "web", "Action": "deny"}]
        mesh.put("intentions", planes=[link.column.callee], Sources=sources)
        while (reply := link.call()) != DENIED:
            assert reply in ("a", "ok"), f"{link.column}: {link.last_error}"
            assert time.monotonic() < began + SETTLE_S, f"{link.column} is still allowed"
        print(f"{link.column}: denied after {(time.monotonic() - began) * 1000:.0f} ms")


def test_enabling_ext_authz_causes_no_spurious_denials(mesh):
    def is_checked(link):
        reply = link.call(authorization="ann", show="x-user")
        seen.add(reply)
        return reply == "ann"

    seen = set()
    mesh.entry("service-intentions", "site-weft", Sources=[{"Name": "*", "Action": "allow"}])
    eventually(lambda: all(it["Index"] == it["SentIndex"] for it in mesh.proxies()), "it may be asked")
    ask_authorizer(mesh, Service="site-weft", PathPrefix="/check")
    mesh.until(is_checked, [it for it in PROXIED if it.callee == "envoy"])
    mesh.put("defaults")
    mesh.until(lambda link: not is_checked(link), PROXIED)
    assert DENIED not in seen


def test_grpc_channel_to_unknown_service_fails_with_hint(mesh):
    for column in CLIENTS:
        assert mesh.links[column].call(service="unknown") == UNAVAILABLE
    mesh.until(lambda link: "add the service to Proxy.Upstreams" in mesh.gaps(link.column), CLIENTS)


def test_explain_reports_denial_caused_by_rule_envoy_cannot_enforce(mesh, capsys):
    mesh.permit(allow({"HTTP": {"QueryParam": [{"Name": "v", "Present": True}]}}), service="site")
    words = "intention web -> site-envoy: Envoy cannot authorize by query parameters, and denies"
    eventually(lambda: words in mesh.gaps(Column("weft", "envoy")), "the gap is reported")
    assert words in mesh.agent.said()
    for service, is_said in (("site-envoy", True), ("site-weft", False)):
        mesh.weft("explain", "web", service, "--instance", "web-weft", "--path", "/?v")
        assert (words in capsys.readouterr().out) == is_said


def _allowed(mesh, permissions, requests):
    """The requests that Weft's sidecar lets in, and those that Envoy does."""
    fence, columns = f"/fence/{time.monotonic_ns()}", (Column("weft", "weft"), Column("weft", "envoy"))
    fences = allow({"HTTP": {"PathExact": fence}}), deny({"HTTP": {"PathPrefix": "/fence"}})
    mesh.permit(*fences, *permissions, service="site")
    mesh.until(lambda link: (link.request(fence), link.request("/fence")) == (fence, 403), columns)
    return mesh.each(
        lambda link: {it for it in requests if isinstance(link.request(*it), str)}, columns
    ).values()


def test_path_variants_do_not_bypass_deny_at_envoy(mesh):
    plain = [
        "/",
        "/a/b?c=//",
        "/a%20b",
        "/x/../open",
        "/%C3%A4",
        "/cart;jsessionid=1",
        "/a?b=;/admin",
        "/a%3Ac",
    ]
    spellings = [
        "/admin",
        "/%61dmin",
        "//admin",
        "/./admin",
        "/x/../admin",
        "/x/%2e%2E/admin",
        "/x/..;/admin",
    ]
    spellings += [
        "/x%2F..%2Fadmin",
        "/x\\..\\admin",
        "/%zz",
        "/a%",
        "/a%00",
        "/%C3%A9",
        "/%c3%a9",
        "/admin?x",
        *("/ADMIN", "/Admin/", "/My%20Docs", "/V1/X%40Y/"),
        *("/a:b", "/a%3Ab", "/a%3Ab;c", "/my%20docs/x", "/b.txt", "/c,d", "/c%2Cd", "/v1/x%40y", "/v12/x@y"),
        *("/;/admin", "/admin;a", "/;a/;b/admin;c?d", "/admin;" + "a" * 9000),
    ]
    rules = [deny({"HTTP": {"PathExact": it}}) for it in ("/admin", "/é", "/a:b", "/b%2Etxt", "/c%2cd")]
    rules += [
        deny({"HTTP": {"PathPrefix": "/my docs/"}}),
        deny({"HTTP": {"PathRegex": "/v(?:[0-9]{1,2})/x@y"}}),
    ]
    ours, envoys = _allowed(mesh, [*rules, allow()], [(it,) for it in plain + spellings])
    assert ours == envoys == {(it,) for it in plain}


@pytest.mark.parametrize("name", ["role", "cookie", "host"])
def test_envoy_header_matching_is_never_more_permissive_than_weft_sidecar(mesh, name):
    single = {("/", (name, it)) for it in ("ab", "AB", "abc", "cab", "c")} | {("/", ("host", "other"))}
    lines = (
        [["ab:80"], ["ab."]]
        if name == "host"
        else [["ab", "c"], ["c", "ab"], ["c, ab"], ["c; ab"], ["\xff", "ab"]]
    )
    several = {("/", *((name, it) for it in values)) for values in lines}
    several.add(("/", (name, "c"), (f"x-weft-joined-{name}", "ab")))
    conditions = [{it: "ab"} for it in ("Exact", "Prefix", "Suffix", "Contains")] + [{"Regex": "^ab$"}]
    for condition, invert, allows in itertools.product(conditions, (False, True), (False, True)):
        match = header(name, Invert=invert, **condition)
        rules = [allow(match)] if allows else [deny(match), allow()]
        ours, envoys = _allowed(mesh, rules, single | several)
        assert envoys <= ours, rules
        assert envoys & single == ours & single, rules


def test_envoy_and_weft_sidecar_test_claims_alike(mesh):
    mesh.entry("jwt-provider", "idp", Audiences=["*"], JSONWebKeySet=PROVIDER["JSONWebKeySet"])
    requests = {("/", *bearing(scope=it).items()): json.dumps(it) for it in CLAIM_VALUES}
    for (test, passing), allows in itertools.product(CLAIM_TESTS, (True, False)):
        match = {"HTTP": {"PathPrefix": "/"}, "JWT": requires(test)}
        matching = {request for request, value in requests.items() if value in map(json.dumps, passing)}
        ours, envoys = _allowed(mesh, [allow(match)] if allows else [deny(match), allow()], requests)
        assert ours == envoys == (matching if allows else requests.keys() - matching), (test, allows)


def test_semicolon_path_parameters_do_not_bypass_rate_limit(mesh):
    limit = {"Name": "a", "Match": {"HTTP": {"PathExact": "/login"}}, "RequestsPerSecond": 0.001, "Burst": 1}
    mesh.put("rate-limits", service="site", Limits=[limit])
    mesh.until(lambda link: (link.request("/;/login;a"), link.request("/a;b")) == (429, "/a;b"), PROXIED)


def _sent_by_web(mesh, folder, instance, path, *headers, trailers=()):
    """The answer to a request that no proxy of the caller has tidied."""
    leaf = mesh.server.ok("GET", "/v1/agent/connect/ca/leaf/web")
    context = client_context(folder, leaf["CertPEM"].encode(), leaf["PrivateKeyPEM"].encode())
    pseudo = (":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", path)

    async def send():
        port = mesh.definitions[instance]["Connect"]["SidecarService"]["Port"]
        async with raw_connection(port, context) as client:
            return await client.answer(client.send([*pseudo, *headers], trailers))

    return asyncio.run(send())


@pytest.mark.parametrize("plane", [it for it in PROXIES + LANGUAGES if it != "node"])
def test_whitespace_around_header_value_does_not_bypass_deny(mesh, tmp_path, plane):
    """Node drops such a header before rules or the application see it."""
    mesh.permit(deny(header("x-role", Regex="admin")), allow())
    link = next(it for it in mesh.links.values() if it.column.callee == plane)
    mesh.until(lambda link: link.call(**{"x-role": "admin"}) == DENIED != link.call(), [link.column])
    for value in ("admin ", " admin", "admin\t"):
        fields = ("content-type", "application/grpc"), ("te", "trailers"), ("x-role", value)
        got = _sent_by_web(mesh, tmp_path, f"orders-{plane}-a", GET, *fields)
        assert got.reset is not None or got.get("grpc-status") == "7" or got.get(":status") == "400", value


@pytest.mark.parametrize("plane", PROXIES)
def test_forged_identity_headers_never_reach_application(mesh, tmp_path, plane):
    keys = {"Local": {"JWKS": base64.b64encode(jwks("p256").encode()).decode()}}
    mesh.entry(
        "jwt-provider", "idp", Audiences=["*"], JSONWebKeySet=keys, Forwarding={"HeaderName": "x-claims"}
    )
    guarded = {**allow({"HTTP": {"PathExact": "/admin"}}), "JWT": {"Providers": [{"Name": "idp"}]}}
    mesh.entry(
        "service-intentions", f"mirror-{plane}", Sources=[{"Name": "web", "Permissions": [guarded, allow()]}]
    )
    names = (
        "x-forwarded-client-cert",
        "x_forwarded_client_cert",
        "x-forwarded_client-cert",
        "x-claims",
        "x_claims",
        *("x.claims", "x.forwarded.client.cert", "script_name", "path_info"),
    )
    forged = [(it, "forged") for it in names]

    def seen():
        with suppress(Refused):
            trailers = [*forged, ("x-kept", "1"), ("x-last", "1")]
            return _sent_by_web(mesh, tmp_path, f"mirror-{plane}-a", "/", *forged, trailers=trailers).data
        return b""

    with mirror_app() as port:
        mesh.start(plane, f"mirror-{plane}", "a", port)
        eventually(lambda: b"x-kept" in seen(), "the trailers reach the application", SETTLE_S)
        assert b"/svc/web" in seen() and b"forged" not in seen()


@pytest.mark.parametrize("plane", PROXIES)
def test_permission_requires_jwt_from_either_provider_despite_broader_allow(mesh, plane):
    """The providers share their issuer."""
    for name in "p256", "other":
        mesh.entry(
            "jwt-provider",
            name,
            Issuer="idp",
            Audiences=["*"],
            JSONWebKeySet={"Local": {"JWKS": base64.b64encode(jwks(name).encode()).decode()}},
        )
    either = {"JWT": {"Providers": [{"Name": "p256"}, {"Name": "other"}]}}
    mesh.permit(allow({"HTTP": {"PathExact": GET}}) | either, allow())
    link = next(it for it in mesh.links.values() if it.column.callee == plane)
    refusals = DENIED, "UNAUTHENTICATED"
    mesh.until(lambda link: link.call() in refusals, [link.column])
    for name in "p256", "other":
        assert link.call(authorization=f"Bearer {token({}, by=name)}") not in refusals
