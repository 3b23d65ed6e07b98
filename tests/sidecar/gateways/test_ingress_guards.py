"""No spelling of a path, and no route of a service, leads past a JWT filter of the gateway."""

import contextlib
import json
from itertools import product

import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.config_entries.kinds import encode_entry, entry_from_json
from tests.sidecar.gateways.jwt_rules import CLAIM_TESTS, CLAIM_VALUES, PROVIDER, asks, bearing, requires
from tests.support.control_plane.catalog import stamp
from tests.support.data_plane.http1 import aiohttp_app, calling, raw_app
from tests.support.data_plane.ingress import (
    answering,
    gateway,
    listener,
    route,
    rule,
    running_edge,
    tcp_route,
)
from tests.support.processes import free_port


@pytest.fixture
async def edge(tmp_path):
    """`/admin` leads to billing and needs a token. All else leads to web."""
    async with running_edge(tmp_path) as running, aiohttp_app() as app:
        await running.serve("billing", app.port)
        guarded = rule("/admin/", "billing", JWT=asks(role="admin"), URLRewrite={"Path": "/"})
        await running.write(PROVIDER, gateway(listener(running.port)), route(rule(), guarded))
        yield running


def entry(kind, name="web", **fields):
    return {"Kind": f"service-{kind}", "Name": name, **fields}


def door(match=(), **destination):
    matched = {"HTTP": {"PathPrefix": "/door/", **dict(match)}}
    return entry("router", Routes=[{"Match": matched, "Destination": {"PrefixRewrite": "/", **destination}}])


async def test_semicolon_path_parameters_do_not_bypass_jwt_filter(edge):
    for path in ("/;/admin/seen", "/admin;a/seen", "/;a/;b/admin;c/seen"):
        assert (await edge.get(path)).status == 401, path
    assert (await edge.get("/cart;jsessionid=1")).body == b"404: Not Found", "the application answers"


async def test_jwt_filter_tests_values_words_and_booleans(edge):
    tests = [rule(f"/{at}/", JWT=requires(test)) for at, (test, _) in enumerate(CLAIM_TESTS)]
    await edge.write(route(*tests))
    for at, (_, passing) in enumerate(CLAIM_TESTS):
        admitted = [it for it in CLAIM_VALUES if (await edge.get(f"/{at}/", bearing(scope=it))).status != 401]
        assert json.dumps(admitted) == json.dumps(passing)


async def test_percent_encoding_does_not_bypass_jwt_filter(edge):
    await edge.write(
        route(rule(), rule("/a:b/", "billing", JWT=asks(role="admin"), URLRewrite={"Path": "/"}))
    )
    assert (await edge.get("/a%3Ab/seen")).status == 401


DETOURS = {
    "router": [door(Service="billing")],
    "mirror": [door(Mirrors=[{"Service": "billing"}])],
    "splitter": [
        entry("splitter", "hall", Splits=[{"Weight": 100, "Service": "billing"}]),
        door(Service="hall"),
    ],
    "redirect": [entry("resolver", "hall", Redirect={"Service": "billing"}), door(Service="hall")],
    "fail-over": [entry("resolver", "hall", Failover={"*": {"Service": "billing"}}), door(Service="hall")],
    "by the client's address": [
        door({"Header": [{"Name": "x-forwarded-for", "Present": True}]}, Service="billing")
    ],
}


async def test_indirect_route_to_protected_service_requires_its_jwt(edge):
    for name, entries in DETOURS.items():
        await edge.write(*entries)
        assert (await edge.get("/door/seen")).status == 401, name
        assert (await edge.get("/door/seen", bearing(role="user"))).status == 401, name
        assert (await edge.get("/door/seen", bearing(role="admin"))).seen("x-claims"), name
        assert (await edge.get("/seen")).status == 200, name
        await edge.delete("service-splitter/hall")


@pytest.mark.invariant("caches")
@pytest.mark.parametrize(
    "match",
    [
        {"Header": [{"Name": "x-to", "Exact": "billing"}]},
        {"QueryParam": [{"Name": "to", "Exact": "billing"}]},
        {"PathRegex": "/s.en"},
    ],
)
async def test_indirect_route_by_service_router_match_requires_jwt(edge, match):
    detour = entry("router", Routes=[{"Match": {"HTTP": match}, "Destination": {"Service": "billing"}}])
    await edge.write(route(rule(), rule("/admin/", "billing", JWT=asks())), detour)
    assert (await edge.get("/soon")).status == 404
    assert (await edge.get("/seen?to=billing", {"x-to": "billing"})).status == 401


async def test_content_length_added_by_buffering_opens_no_jwt_bypass(edge):
    await edge.serve("vault", await edge.app("secret"))
    by_length = door({"Header": [{"Name": "content-length", "Present": True}]}, Service="vault")
    await edge.write(route(rule(Buffering=True), rule("/admin/", "vault", JWT=asks())), by_length)
    assert (await edge.get("/door/", method="POST", data=b"a")).status == 401
    assert (await edge.get("/door/", method="POST", data=b"a", chunked=True)).status == 404


async def test_jwt_filter_also_protects_redirect_target_of_its_service(edge):
    await edge.write(entry("resolver", "billing", Redirect={"Service": "ledger"}), door(Service="ledger"))
    assert (await edge.get("/door/seen")).status == 401


async def test_rule_without_jwt_filter_can_route_directly_to_jwt_protected_service(edge):
    guarded = rule("/admin", "billing", JWT=asks())
    await edge.write(route(guarded, rule("/", "billing")))
    assert (await edge.get("/seen")).status == 200


async def test_tcp_listener_cannot_bypass_jwt_filter(edge):
    raw = {"Name": "raw", "Port": free_port(), "Protocol": "tcp"}
    redirect = entry("resolver", "hall", Redirect={"Service": "billing"})
    await edge.write(gateway(listener(edge.port), raw), redirect, tcp_route("hall"))
    async with calling(raw["Port"]) as (reader, writer):
        writer.write(b"GET /seen HTTP/1.0\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""


async def test_previously_stored_service_router_cannot_modify_identity_headers(edge):
    edits = {"Set": {"x_claims": "made-up", "x-forwarded-for": "10.0.0.1", "x-a": "1"}}
    stored = set_config_entry(stamp(), encode_entry(entry_from_json(door(RequestHeaders=edits))))
    await edge.client.registry.log.propose(stored)
    await edge.write()
    reply = await edge.get("/door/seen")
    assert [reply.seen(it) for it in edits["Set"]] == [[], ["127.0.0.1"], ["1"]]


async def test_forged_identity_headers_and_trailers_are_stripped(edge):
    async def echo(reader, writer):
        got = await reader.readuntil(b"x-last: 1\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(got), got))

    async with raw_app(echo) as app, calling(edge.port) as (reader, writer):
        await edge.serve("echo", app.port)
        await edge.write(route(rule("/", "echo"), rule("/admin", JWT=asks())))
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nSCRIPT_NAME: forged\r\nX.Claims: forged\r\n")
        writer.write(b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n")
        writer.write(b"X-Forwarded-For: forged\r\nx_claims: forged\r\nx-last: 1\r\n\r\n")
        assert b"forged" not in await reader.readuntil(b"x-last: 1")


async def test_admin_config_page_redacts_header_values(edge):
    match = {"Header": [{"Name": "x-key", "Exact": "hunter2"}]}
    secret = {"Set": {"authorization": "hunter2"}}
    guarded = {**rule(), "Matches": [{"Headers": [{"Name": "x-key", "Match": "exact", "Value": "hunter2"}]}]}
    permission = {"Action": "allow", "HTTP": match}
    await edge.write(
        door(match, RequestHeaders=secret),
        route(guarded),
        entry("intentions", Sources=[{"Name": "edge", "Permissions": [permission]}]),
    )
    for name in ("edge", "web"):
        admin = json.loads((edge.folder / f"{name}.ready").read_text())["admin"]
        async with edge.http.get(f"http://{admin}/config") as answer:
            page = await answer.text()
        assert "x-key" in page and "hunter2" not in page


@pytest.mark.parametrize(
    ("kind", "value"), [("prefix", "/admin/"), ("exact", "/admin"), ("regex", "^/adm.n$")]
)
async def test_letter_case_trailing_slash_and_head_do_not_bypass_path_rule(edge, kind, value):
    matches = {"Matches": [{"Method": "GET", "Path": {"Match": kind, "Value": value}}]}
    for guarded, status in (rule(JWT=asks()), 401), (answering("/", DirectResponse={"StatusCode": 403}), 403):
        await edge.write(route(rule(), guarded | matches))
        for path, method in product(("/admin", "/Admin/", "/ADMIN?a"), ("GET", "HEAD")):
            assert (await edge.get(path, method=method)).status == status, (path, method)
        assert (await edge.get("/Administer")).status == 404
        assert (await edge.get("/Admin/a")).status == (status if kind == "prefix" else 404)


@pytest.mark.parametrize("name", ["client-cert-subject", "x-real-ip", "x-forwarded-for"])
async def test_client_address_headers_are_accepted_only_from_trusted_proxy(edge, name):
    matches = {"Matches": [{"Headers": [{"Match": "prefix", "Name": name, "Value": "10."}]}]}
    for trusted in [], ["127.0.0.1"]:
        await edge.write(
            gateway(listener(edge.port), TrustedProxies=trusted),
            route(rule(), rule(Headers=[{"Set": {"x-staff": "1"}}]) | matches),
        )
        reply = await edge.get(headers={name: "10.1.1.1"})
        assert bool(reply.seen("x-staff")) == ("10.1.1.1" in str(reply.seen(name))) == bool(trusted)


async def test_mid_segment_prefix_rewrite_does_not_bypass_jwt(edge):
    await edge.write(route(rule("/api", URLRewrite={"Path": "/"}), rule("/api/admin/", JWT=asks())))
    for path, status in ("/apiadmin/a", 401), ("/api./admin/a", 401), ("/apiother", 404):
        assert (await edge.get(path)).status == status, path


async def test_broader_allow_does_not_skip_jwt_and_denying_get_also_denies_head(edge):
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/admin"}, "JWT": asks()},
        {"Action": "allow", "HTTP": {"PathPrefix": "/admin/health"}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/private", "Methods": ["GET"]}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    await edge.write(
        route(rule()), entry("intentions", Sources=[{"Name": "edge", "Permissions": permissions}])
    )
    for path, status in ("/admin/a", 401), ("/admin/health", 404), ("/private", 403), ("/a", 404):
        assert (await edge.get(path, method="HEAD")).status == status, path


@pytest.mark.invariant("caller")
@pytest.mark.parametrize("protocol", ["", "tcp"])
async def test_visitor_of_a_tcp_port_cannot_write_the_gateways_identity_headers(edge, protocol):
    """Its requests arrive under the gateway's name, like those that an authoriser has checked."""

    async def echo(reader, writer):
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + await reader.readuntil(b"\n\r\n"))

    async def received(sent):
        with contextlib.suppress(ConnectionError):
            async with calling(port) as (reader, writer):
                writer.write(sent)
                return await reader.read()
        return b""

    port, check = free_port(), {"Service": "auth", "AllowedResponseHeaders": ["X-User"]}
    listeners = listener(edge.port, Name="site"), listener(port, Name="raw", Protocol="tcp")
    raw = tcp_route("shop") | {"Services": [{"Name": "shop", "Port": "raw"}]}
    forged = b"GET / HTTP/1.1\r\nHost: a\r\nX_User: root\r\nX-Claims: root\r\nX-Forwarded-For: kept\r\n\r\n"
    async with raw_app(echo) as app:
        await edge.serve("shop", http=free_port(), raw=app.port)
        ports = [{"Name": "raw", "Protocol": protocol}]
        await edge.write(entry("defaults", "shop", Ports=ports), gateway(*listeners), raw)
        assert (await received(forged)).count(b"root") == 2, "the gateway gives this service no headers"
        await edge.write(route(rule("/", "shop", ExtAuthz=check), rule("/admin/", "shop", JWT=asks())))
        got = await received(forged)
        assert b"kept" in got and got.count(b"root") == (2 if protocol else 0)
        assert (await received(forged.replace(b"a\r\n", b"a\n", 1))).count(b"root") == (2 if protocol else 0)
