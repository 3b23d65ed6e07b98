"""A head holds only the stem of a path, and rules must judge it as they would the whole path."""

import random

import pytest

from sidecar.config.admission import PathPolicy
from sidecar.config.traffic import HttpMatch, QueryMatch, Route, Split
from sidecar.h2.decoder import Decoder
from sidecar.http1.decoder import Decoder as Http1Decoder
from sidecar.policy.match import Matcher
from sidecar.policy.multi_value import OnAmbiguity
from sidecar.policy.normalize import full_head, normalize_head, path_variants
from sidecar.policy.paths import AmbiguousPath
from sidecar.policy.routing import RouteRule
from tests.support.protocols.hpack_peer import literal
from weft.proxy_rules.matches import TextKind

IN_RULES = ("a", "a", "b", "A", "/", "/", ":", "%3A")
IN_PATHS = (
    *IN_RULES,
    "?",
    "?q=1",
    ".",
    "..",
    "/../",
    ";",
    "%61",
    "%2F",
    "%3B",
    "%3a",
    "%20",
    "%C3%A9",
    "\\",
    "é",
)


def over_http2(reads):
    decoder = Decoder(requests=True, promoted=reads)
    return lambda path, *fields: decoder.decode(
        b"\x83\x86" + b"".join(literal(*it) for it in ((b":path", path), *fields))
    )


def over_http1(reads):
    decoder = Http1Decoder(requests=True, promoted=reads)
    return lambda path, *fields: decoder.decode(
        b"POST %b HTTP/1.1\r\nHost: a\r\n%b\r\n" % (path, b"".join(b"%b: %b\r\n" % it for it in fields))
    )


def text(draw, pieces):
    return "".join(draw.choices(pieces, k=draw.randrange(4)))


def rule(draw):
    kind = draw.choices((TextKind.PREFIX, TextKind.EXACT, TextKind.REGEX), (10, 10, 1))[0]
    query = (QueryMatch("q", TextKind.EXACT, "1"),) if draw.random() < 0.03 else ()
    match = HttpMatch(kind, "/" + text(draw, IN_RULES), draw.random() < 0.3, query=query)
    return RouteRule(Route("", (Split(1, ""),), match=match, prefix_rewrite=draw.choice(("", "", "/", "/x"))))


def judged(rules, matchers, head, rest):
    onward = [
        it.escapes_prefix(head) or dict(it.rewrite_prefix(head))[b":path"] + rest
        for it in rules
        if it.matcher.matches(head)
    ]
    try:
        head = normalize_head(head, PathPolicy(), strict=True)
    except AmbiguousPath as error:
        return onward, str(error)
    return onward, head.path + rest, [it.matches(each) for it in matchers for each in path_variants(head)]


@pytest.mark.invariant("caches")
@pytest.mark.parametrize("over", [over_http1, over_http2])
@pytest.mark.system
def test_rules_decide_same_on_cached_prefix_and_full_path(over):
    draw, stems = random.Random(0), 0
    for _ in range(400):
        rules = [rule(draw) for _ in range(draw.randint(1, 3))]
        matchers = [Matcher(it.route.match, way) for it in rules for way in OnAmbiguity]
        decode = over(frozenset().union(*(it.reads for it in rules)))
        for _ in range(20):
            near = draw.choice(rules).route.match.path.replace("%3A", draw.choice((":", "%3A")))
            path = (near[: draw.randint(1, 8)] + text(draw, IN_PATHS)).encode()
            block = decode(path)
            stems += block.head.path != path
            assert block.path() == path
            whole = judged(rules, matchers, full_head(block), b"")
            assert judged(rules, matchers, block.head, block.extra.path) == whole, (path, rules)
    assert stems > 500


@pytest.mark.parametrize("over", [over_http1, over_http2])
def test_requests_differing_only_in_fields_unused_by_rules_share_cache_entry(over):
    decode = over(Matcher(HttpMatch(TextKind.PREFIX, "/orders/")).reads)
    names = b"content-length", b"date", b"cookie", b"x-request-id", b"x-anything"
    blocks = [
        decode(b"/orders/%d%%40a?at=%d" % (it, it), *((name, b"%d" % it) for name in names))
        for it in range(1, 99)
    ]
    assert {it.head for it in blocks} == {blocks[0].head}
    assert [it.content_length() for it in blocks] == list(range(1, 99))
