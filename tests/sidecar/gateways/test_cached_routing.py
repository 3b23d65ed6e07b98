"""On one connection, an ingress treats seeded requests as its router does each whole request."""

import random
from functools import partial

import aiohttp
import orjson
import pytest
from aiohttp import web

from sidecar.h2.fields import request_head
from sidecar.policy.decisions import RequestValues
from sidecar.policy.forwarded import identify_client
from sidecar.policy.ingress_routing import IngressRouter
from sidecar.policy.routing import RouteRule
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks, bearing
from tests.support.data_plane.ingress import answering, gateway, listener, route, rule, running_edge

SEEDS, REQUESTS = 8, 100
STEMS = "/", "/a", "/a/", "/a/", "/A/", "/a;v/", "/b/../a/", "/in/"
ENDS = "", "1", "22", "%31", "in/1", "in/deep/1", "in/deed", "deep/1", "deed/1", "../in/1", ".json"
HEADERS = {
    "x-user": ("1", "2"),
    "x-forwarded-for": ("10.0.0.1", "10.0.0.2", "10.0.0.1, 127.0.0.1"),
    "x-real-ip": ("10.0.0.1", "10.0.0.2"),
    "x-claims": ("forged",),
    "authorization": tuple(
        bearing(**it)["authorization"]
        for it in ({"role": "admin"}, {"role": "admin", "sub": "b"}, {"role": "user"}, {"exp": 1})
    ),
}
PATHS = ("prefix", "/a"), ("prefix", "/a/"), ("prefix", "/a/in/deep"), ("exact", "/a/1"), ("regex", r"/a/\d+")


async def echo(name, request):
    seen = {it: request.headers.getall(it, []) for it in HEADERS}
    return web.json_response([name, request.raw_path, seen])


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as it:
        for name in "front", "vault":
            await it.serve(name, await it.app(partial(echo, name)))
        await it.write(PROVIDER)
        yield it


def some_rule(draw):
    kind, path = draw.choice(PATHS)
    name = draw.choice(list(HEADERS))
    header = {"Headers": [{"Name": name, "Match": "exact", "Value": HEADERS[name][0]}]}
    query = {"Query": [{"Name": "u", "Match": "exact", "Value": "1"}]}
    match = {"Path": {"Match": kind, "Value": path}} | draw.choice(({}, {}, {}, header, query))
    if draw.random() < 0.15:
        to = {"Path": {"ReplacePrefixMatch" if kind == "prefix" else "ReplaceFullPath": "/moved"}}
        return answering("/", RequestRedirect=to) | {"Matches": [match]}
    prefixes = ({"Path": "/"}, {"Path": "/in/"}) * 2 if kind == "prefix" else ()
    filters = {
        "JWT": draw.choice((None, None, asks(), asks(role="admin"))),
        "URLRewrite": draw.choice((None, {"ReplaceFullPath": "/in/1"}, *prefixes)),
        "Headers": draw.choice((None, None, None, [{"Remove": [name]}], [{"Add": {"x-user": "1"}}])),
    }
    return rule("/", "front", **{key: it for key, it in filters.items() if it}) | {"Matches": [match]}


def some_router(draw):
    matches = (
        {"PathPrefix": "/in/deep/"},
        {"PathExact": "/in/1"},
        {"PathRegex": r".*/\d\d"},
        {"QueryParam": [{"Name": "u", "Exact": "2"}]},
        {"Header": [{"Name": draw.choice(list(HEADERS)), "Present": True}]},
    )
    routes = [
        {
            "Match": {"HTTP": it},
            "Destination": {"Service": "vault", "PrefixRewrite": "/v/" * ("PathPrefix" in it)},
        }
        for it in draw.sample(matches, 2)
    ]
    return {"Kind": "service-router", "Name": "front", "Routes": routes}


def some_requests(draw):
    """Each request differs from the last in few parts, as a forgotten input needs."""
    choices = {"stem": STEMS, "end": ENDS, "query": ("", "?u=1", "?u=2")}
    choices |= {name: (None, *it) for name, it in HEADERS.items()}
    parts = {name: draw.choice(it) for name, it in choices.items()}
    for _ in range(REQUESTS):
        for name in draw.choices([*choices, "stem", "end", "end"], k=2):
            parts[name] = draw.choice(choices[name])
        yield parts["stem"] + parts["end"] + parts["query"], {it: parts[it] for it in HEADERS if parts[it]}


def uncached(edge, path, headers):
    engine = edge.engines["edge"]
    manager = engine.ports[edge.port].main
    fields = {":method": "GET", ":scheme": "http", ":path": path, ":authority": "a", **headers}
    head = request_head(tuple((name.encode(), it.encode()) for name, it in fields.items()))
    client = identify_client(head, "127.0.0.1", False, manager.port.trusted_proxies)
    routed = manager.router.route(head, RequestValues(engine.wall()), client)
    if routed.refusal:
        return routed.refusal.http_status
    if routed.answer:
        return dict(routed.answer.respond(routed.head.path).fields)[b"location"].decode()
    (head,) = routed.onward
    routes = map(RouteRule, engine.snapshot.upstreams["front"].routes)
    taken = next(it for it in routes if it.matcher.matches(head))
    sent = [(name.decode(), it.decode()) for name, it in taken.rewrite_prefix(head)]
    seen = {it: [value for name, value in sent if name == it] for it in HEADERS}
    return [engine.snapshot.targets[taken.splits[0].target].service, dict(sent)[":path"], seen]


@pytest.mark.invariant("caches")
@pytest.mark.parametrize("proxies", [[], ["127.0.0.1"], ["10.9.9.9"]], ids=["direct", "trusted", "untrusted"])
@pytest.mark.system
async def test_cached_routing_matches_uncached_routing(edge, proxies):
    await edge.write(gateway(listener(edge.port), TrustedProxies=proxies))
    for seed in range(SEEDS):
        draw = random.Random(f"{proxies} {seed}")
        guarded = rule("/vault/", "vault", **draw.choice(({}, {"JWT": asks(role="admin")})))
        rules = [some_rule(draw) for _ in range(3)]
        await edge.write(route(*rules, guarded, rule("/", "front")), some_router(draw))
        for path, headers in some_requests(draw):
            reply = await edge.get(path, headers | {"host": "a"})
            seen = orjson.loads(reply.body) if reply.status == 200 else reply.headers.get("location")
            assert (seen or reply.status) == uncached(edge, path, headers), (seed, path, headers)


async def test_rule_with_query_match_replaces_path_prefix(edge):
    moving = answering("/old/", RequestRedirect={"Path": {"ReplacePrefixMatch": "/new/"}})
    moving["Matches"][0]["Query"] = [{"Name": "u", "Match": "exact", "Value": "1"}]
    await edge.write(gateway(listener(edge.port)), route(moving))
    assert (await edge.get("/old/a?u=1")).headers["location"] == "/new/a?u=1"


async def test_routing_cache_is_shared_only_within_one_client_address(edge, monkeypatch):
    async def forwarded_for(source):
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(source, 0))) as edge.http:
            return (await edge.get()).seen("x-forwarded-for")

    await edge.write(gateway(listener(edge.port)), route(rule()))
    for _ in range(2):
        for source in "127.0.0.1", "127.0.0.2":
            assert await forwarded_for(source) == [source]
        monkeypatch.setattr(IngressRouter, "route", None)


async def test_prefix_match_inside_path_segment_does_not_bypass_jwt_rule(edge):
    stripping = rule("/a", "front", URLRewrite={"Path": "/"})
    await edge.write(gateway(listener(edge.port)), route(stripping, rule("/a/admin/", "front", JWT=asks())))
    assert [(await edge.get(it)).status for it in ("/aadmit/", "/aadmin/")] == [200, 401]


@pytest.mark.parametrize(
    "taking",
    [
        rule("/a/", "front", URLRewrite={"Path": "/"}),
        rule("/a/", "front", URLRewrite={"ReplaceFullPath": "/b"}),
        rule("/", "front", JWT=asks()) | {"Matches": [{"Path": {"Match": "regex", "Value": r"/a/x/\d+"}}]},
    ],
)
async def test_routing_cache_is_reused_across_paths_tokens_and_clients(edge, taking, monkeypatch):
    await edge.write(gateway(listener(edge.port), TrustedProxies=["127.0.0.1"]), route(taking))
    for number in range(3):
        headers = bearing(sub=str(number)) | {"x-forwarded-for": f"10.0.0.{number}"}
        assert (await edge.get(f"/a/x/{number}", headers)).status == 200
        monkeypatch.setattr(IngressRouter, "route", None)
