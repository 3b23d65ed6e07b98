"""On one connection, seeded requests end as the policy decides for each whole request alone."""

import random

import pytest

from sidecar.config.admission import Abort, Admission, Fault, Permission, TokenLocation, TokenSource
from sidecar.config.snapshot import Route, Split
from sidecar.config.traffic import HashInput, HashKind, HeaderMatch, HttpMatch, QueryMatch
from sidecar.h2.block import NO_EXTRA, Block
from sidecar.h2.decoder import Decoder
from sidecar.h2.encoder import Encoder
from sidecar.h2.fields import request_head
from sidecar.http1.decoder import Decoder as Http1Decoder
from sidecar.policy.admit import RefusalKind, admit_request, depends_on_path, matching_rules
from sidecar.policy.authorize import Authorizer
from sidecar.policy.hashing import hash_request
from sidecar.policy.match import Matcher
from sidecar.policy.normalize import full_head
from sidecar.policy.routing import SPLIT_SALT, RouteRule
from sidecar.proxy.downstream import HEAD_FIELDS
from tests.sidecar.proxy.two_subsets import V1, V2
from tests.support.data_plane.http1 import calling
from tests.support.data_plane.proxy_engines import DOMAIN, outbound_port
from tests.support.data_plane.scripted import get
from tests.support.data_plane.service import allow, rule
from tests.support.identity.tokens import asks, provider, token
from weft.identity.spiffe import SpiffeId
from weft.proxy_rules.matches import TextKind

REQUESTS = 60
PATHS = (
    "/",
    "/a",
    "/a/1",
    "/a/22",
    "/a/x",
    "/A/1",
    "/ab/1",
    "/a/%31",
    "/a/caf%C3%A9",
    "/a;v/1",
    "/b/../a/1",
    "/a/1/b",
)
QUERIES = "", "", "?u=1", "?u=2", "?v=1&u=1"
VALUES = {
    "user-agent": ("curl", "bot"),
    "content-type": ("text/plain", "multipart/form-data; boundary=1", "multipart/form-data; boundary=2"),
    "x-user": ("1", "2", "3"),
    "cookie": ("u=1", "u=2"),
}
STATUS = {RefusalKind.DENIED: "403", RefusalKind.UNPROVEN: "401", RefusalKind.AMBIGUOUS: "400"}


def some_match(draw):
    paths = (None, ""), (TextKind.REGEX, r"/a/\d+"), (TextKind.REGEX, ".*é"), (TextKind.PREFIX, "/a/")
    names = draw.sample(list(VALUES), draw.choice((0, 0, 1)))
    return HttpMatch(
        *draw.choice((*paths, (TextKind.EXACT, "/a/1"))),
        headers=tuple(
            HeaderMatch(it, TextKind.EXACT, draw.choice(VALUES[it]), draw.random() < 0.3) for it in names
        ),
        query=(QueryMatch("u", TextKind.EXACT, "1"),) if draw.random() < 0.2 else (),
    )


def some_requests(draw, **more):
    """Each request differs from the last in few parts, as a forgotten input needs."""
    choices = {"path": PATHS, "query": QUERIES, **{name: (None, *it) for name, it in (VALUES | more).items()}}
    parts = {name: draw.choice(it) for name, it in choices.items()}
    for _ in range(REQUESTS):
        for name in draw.sample(list(choices), draw.randrange(3)):
            parts[name] = draw.choice(choices[name])
        headers = [(name, it) for name, it in parts.items() if it and name not in ("path", "query")]
        twice = [("x-user", "1")] if draw.random() < 0.1 else []
        yield (*get(parts["path"] + parts["query"]), *headers, *twice)


def whole(fields):
    return request_head(tuple((name.encode(), value.encode()) for name, value in fields))


def as_http1(fields):
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields[4:])
    return f"GET {fields[2][1]} HTTP/1.1\r\nhost: orders\r\n{lines}\r\n".encode()


@pytest.mark.invariant("caches")
@pytest.mark.parametrize("seed", range(12))
async def test_cached_authorization_matches_uncached(service, seed):
    draw, now = random.Random(seed), service.mesh.clock.wall()
    tokens = [token({"sub": it, "role": it, "exp": now + 1000}) for it in ("admin", "user")] + [
        token(by="other")
    ]
    at = TokenLocation(TokenSource.HEADER, "authorization", "Bearer ", forward=seed % 3 == 0)
    requirements = (), asks("okta"), asks("okta", claims=[("role", "admin")])
    permissions = [
        Permission(draw.random() < 0.6, some_match(draw), jwt=draw.choice(requirements)) for _ in range(3)
    ]
    rules = (rule(*permissions, allow(jwt=draw.choice(requirements))),)
    fault = Fault("f", 1_000_000, some_match(draw), abort=Abort(418, 2), ends_s=now + 9000)
    settings = {
        "providers": {"okta": provider(locations=(at,), forward_header="x-claims")},
        "faults": (fault,),
    }
    service.configure(*rules, **settings)
    admission, calls = Admission(**settings), await service.caller()
    for fields in some_requests(draw, authorization=[f"Bearer {it}" for it in tokens]):
        if draw.random() < 0.1:
            service.mesh.clock.ahead_s = draw.choice((0, 0, 2000))
        verdict = Authorizer(rules, False, admission).decide(
            SpiffeId.parse(f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/web")
        )
        wall = service.mesh.clock.wall()
        result = admit_request(
            verdict, whole(fields), "web", wall, admission.paths, depends_on_path(admission)
        )
        is_faulty = matching_rules([(fault, Matcher(fault.match))], result.head, "web")
        expected = STATUS.get(result.refused) or ("418" if is_faulty else "0")
        assert await calls.status(fields) == expected, fields
        if expected == "0":
            seen, sent = service.app.heads[-1], dict(fields) | {":path": result.head.path.decode()}
            del seen["x-forwarded-client-cert"]
            if any(not it.error for it in result.request_verdict.findings):
                sent["x-claims"] = (sent.get if at.forward else sent.pop)("authorization").split(".")[1]
            assert seen == sent


@pytest.mark.invariant("caches")
@pytest.mark.parametrize("speaks_http1", [False, True])
@pytest.mark.parametrize("seed", range(8))
async def test_cached_routing_matches_uncached(versions, seed, speaks_http1):
    draw = random.Random(seed)
    hashed = (
        HashInput(HashKind.HEADER, "x-user"),
        HashInput(HashKind.COOKIE, "u"),
        HashInput(HashKind.QUERY, "u"),
    )
    routes = [
        Route(f"r{at}", (Split(5000, V1), Split(5000, V2)), some_match(draw), sticky=(draw.choice(hashed),))
        if draw.random() < 0.5
        else Route(
            f"r{at}", (Split(10_000, draw.choice((V1, V2))),), some_match(draw), prefix_rewrite="/new/"
        )
        for at in range(4)
    ]
    calls = await versions.calls(*routes)
    async with calling(outbound_port(versions.engine)) as (reader, writer):
        for fields in some_requests(draw):
            versions.v1.seen.clear()
            versions.v2.seen.clear()
            if speaks_http1:
                writer.write(as_http1(fields))
                if b" 200 " in await reader.readuntil(b"\r\n\r\n"):
                    await reader.readuntil(b"\r\n\r\n")
            else:
                await calls.make(fields)
            seen = [
                (name, it[":path"]) for name, at in ((V1, versions.v1), (V2, versions.v2)) for it in at.heads
            ]
            assert seen in outcomes(routes, whole(fields)), fields


def outcomes(routes, head):
    taken = next((it for it in map(RouteRule, routes) if it.matcher.matches(head)), None)
    if taken is None or taken.escapes_prefix(head):
        return [[]]
    key = hash_request(taken.route.sticky, Block(head, NO_EXTRA), "", SPLIT_SALT).key
    splits = taken.splits if key is None else [taken.splits[taken.split_index(key)]]
    return [[(it.target, dict(taken.rewrite_prefix(head))[b":path"].decode())] for it in splits]


@pytest.mark.parametrize("speaks_http1", [False, True])
async def test_requests_with_varying_paths_headers_and_jwts_share_one_cache_entry(
    service, versions, speaks_http1
):
    match = HttpMatch(TextKind.REGEX, r"/a/\d+", headers=(HeaderMatch("x-user", TextKind.EXACT, "1"),))
    service.configure(rule(allow(match), jwt=asks("okta")), providers={"okta": provider()})
    await versions.calls(Route("r", (Split(10_000, V1),), match, sticky=(HashInput(HashKind.COOKIE, "u"),)))
    names = (
        "user-agent",
        "accept",
        "accept-encoding",
        "content-type",
        "via",
        "x-user",
        "cookie",
        "authorization",
    )
    for reads in (
        HEAD_FIELDS,
        service.engine.inbound.head_fields,
        versions.engine.outbound["orders"].head_fields,
    ):
        decoder = (Http1Decoder if speaks_http1 else Decoder)(requests=True, promoted=reads)
        heads = set()
        for number in range(3):
            fields = get(f"/a/{number}", **dict.fromkeys(names, f"multipart/mixed; boundary={number}"))
            heads.add(
                decoder.decode(
                    as_http1(fields) if speaks_http1 else Encoder().encode(whole(fields).fields)
                ).head
            )
        assert len(heads) == 1


@pytest.mark.parametrize("speaks_http1", [False, True])
@pytest.mark.parametrize("types", [("text/plain", "application/grpc"), ("application/grpc", "text/plain")])
def test_two_content_types_keep_their_order(speaks_http1, types):
    fields = (*get(), *(("content-type", it) for it in types))
    octets = as_http1(fields) if speaks_http1 else Encoder().encode(whole(fields).fields)
    block = (Http1Decoder if speaks_http1 else Decoder)(requests=True).decode(octets)
    assert full_head(block).value(b"content-type") == ", ".join(types).encode()
