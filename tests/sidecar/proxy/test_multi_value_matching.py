"""Headers and query parameters with several values: no rule is avoided, whichever an application reads.

Envoy compares the values joined by a comma (`HeaderUtility::getAllOfHeaderAsString`), and routes do so here.
"""

import pytest

from sidecar.config.admission import RateLimit
from sidecar.config.traffic import HeaderMatch, HttpMatch, QueryMatch
from sidecar.explain.decisions import explain_inbound
from sidecar.h2.block import Head
from sidecar.policy.match import Matcher
from sidecar.policy.multi_value import OnAmbiguity
from tests.support.data_plane.scripted import get
from tests.support.data_plane.service import Service, allow, deny, prefix, rule
from tests.support.protocols.request_heads import head
from weft.proxy_rules.matches import TextKind

Fields = tuple[tuple[str, str], ...]


def header(kind: TextKind, text: str = "", *, invert: bool = False, name: str = "x-role") -> HttpMatch:
    return HttpMatch(headers=(HeaderMatch(name, kind, text, invert),))


def roles(*values: str) -> Fields:
    return (*get(), *(("x-role", value) for value in values))


def at(authority: str) -> Fields:
    return tuple((name, authority if name == ":authority" else value) for name, value in get())


ADMIN = header(TextKind.EXACT, "admin")

# What is denied -> requests that an application may read as what is denied.
AVOIDING = {
    "a line more after it": (ADMIN, roles("admin", "x")),
    "a line more before it": (ADMIN, roles("x", "admin")),
    "an empty line more": (ADMIN, roles("", "admin")),
    "a list": (ADMIN, roles("x,admin")),
    "a list with spaces": (ADMIN, roles("x ,  admin , y")),
    "lists in lines": (ADMIN, roles("x, y", "z, admin")),
    "the whole list is denied": (header(TextKind.EXACT, "a,b"), roles("a", "b")),
    "prefix": (header(TextKind.PREFIX, "adm"), roles("x", "admin")),
    "suffix": (header(TextKind.SUFFIX, "min"), roles("admin", "x")),
    "regex": (header(TextKind.REGEX, "adm.*n"), roles("x", "admin")),
    "contains": (header(TextKind.CONTAINS, "dmi"), roles("x", "admin")),
    "all but one value": (header(TextKind.EXACT, "user", invert=True), roles("user", "admin")),
    "all but a prefix": (header(TextKind.PREFIX, "user", invert=True), roles("user", "admin")),
    "a cookie more": (
        header(TextKind.EXACT, "role=admin", name="cookie"),
        (*get(), ("cookie", "role=admin"), ("cookie", "a=1")),
    ),
    "host in another case": (header(TextKind.EXACT, "app", name="host"), at("APP")),
    "host with a port": (header(TextKind.EXACT, "app", name="host"), at("app:80")),
    "host with a dot": (header(TextKind.EXACT, "app", name="host"), at("app.:80")),
    "parameter twice": (HttpMatch(query=(QueryMatch("a", TextKind.EXACT, "2"),)), get("/?a=1&a=2")),
    "parameter after ;": (HttpMatch(query=(QueryMatch("a", TextKind.EXACT, "2"),)), get("/?b=1;a=2")),
    "parameter escaped": (HttpMatch(query=(QueryMatch("a", TextKind.EXACT, "é"),)), get("/?%61=%C3%A9")),
    "path with an escape": (HttpMatch(TextKind.EXACT, "/a:b"), get("/a%3ab")),
    "rule with an escape": (HttpMatch(TextKind.PREFIX, "/b%2etxt"), get("/b.txt")),
    "pattern and an escape": (HttpMatch(TextKind.REGEX, "/.@é"), get("/x%40%C3%A9")),
    "method in another case": (
        HttpMatch(methods=("DELETE",)),
        tuple((name, "delete" if name == ":method" else value) for name, value in get()),
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", AVOIDING)
async def test_deny_rule_applies_if_any_header_value_matches(service: Service, case: str) -> None:
    match, fields = AVOIDING[case]
    service.configure(rule(deny(match), allow()))
    calls = await service.caller()
    for _ in range(2):  # the second time from the memo
        assert await calls.status(fields) == "403"
        assert await calls.status(get(x_role="user")) == "0"
    assert len(service.app.seen) == 2


@pytest.mark.parametrize("case", [case for case, (match, _) in AVOIDING.items() if match.headers])
async def test_allow_rule_with_inverted_match_denies_if_any_header_value_is_excluded(
    service: Service, case: str
) -> None:
    """The same rule the other way round."""
    match, fields = AVOIDING[case]
    (it,) = match.headers
    other = HeaderMatch(it.name, it.kind, it.text, not it.invert)
    service.configure(rule(allow(HttpMatch(headers=(other,)))))
    assert await (await service.caller()).status(fields) == "403"


async def test_path_must_be_allowed_with_and_without_semicolon_parameters(service: Service) -> None:
    service.configure(rule(deny(prefix("/admin/")), allow()))
    calls = await service.caller()
    for path in ("/;/admin/x", "/admin;a/x", "/;a/;b/admin/x"):
        assert await calls.status(get(path)) == "403", path
    assert await calls.status(get("/cart;jsessionid=1")) == "0"
    assert service.paths == ["/cart;jsessionid=1"]


async def test_alternate_spellings_of_xfcc_header_are_stripped(service: Service) -> None:
    service.configure(rule(deny(prefix("/admin/")), allow()))
    forged = [(it, "forged") for it in ("x_forwarded_client_cert", "x-forwarded.client-cert", "script_name")]
    assert await (await service.caller()).status((*get(), *forged)) == "0"
    assert "forged" not in service.app.heads[0].values()


# What is allowed -> requests of which only one value is that.
PRETENDING = {
    "exact, first": (header(TextKind.EXACT, "user"), roles("user", "admin")),
    "exact, last": (header(TextKind.EXACT, "user"), roles("admin", "user")),
    "exact, in a list": (header(TextKind.EXACT, "user"), roles("user, admin")),
    "prefix": (header(TextKind.PREFIX, "user"), roles("user", "admin")),
    "suffix": (header(TextKind.SUFFIX, "user"), roles("admin", "user")),
    "regex": (header(TextKind.REGEX, "user.*"), roles("user", "admin")),
    "parameter": (HttpMatch(query=(QueryMatch("a", TextKind.EXACT, "1"),)), get("/?a=1&a=2")),
}  # fmt: skip


@pytest.mark.parametrize("case", PRETENDING)
async def test_allow_rule_does_not_apply_if_only_one_of_several_values_matches(
    service: Service, case: str
) -> None:
    match, fields = PRETENDING[case]
    service.configure(rule(allow(match)))
    assert await (await service.caller()).status(fields) == "403"
    assert not service.app.seen


async def test_allow_rule_with_contains_match_accepts_multi_value_header(service: Service) -> None:
    """gRPC sends a key with several values as several fields."""
    service.configure(rule(allow(header(TextKind.CONTAINS, "admin"))))
    calls = await service.caller()
    assert [await calls.status(it) for it in (roles("x", "admin"), roles("x,admin"))] == ["0", "0"]


async def test_deny_rule_with_inverted_contains_match_handles_multi_value_header(service: Service) -> None:
    service.configure(rule(deny(header(TextKind.CONTAINS, "admin", invert=True)), allow()))
    calls = await service.caller()
    assert [await calls.status(it) for it in (roles("x", "admin"), roles("x,admin"))] == ["0", "0"]
    assert await calls.status(roles("x", "y")) == "403"


def test_overlong_value_list_fails_closed() -> None:
    """Else each request could cost a second."""
    long = head(("x-role", ",".join(map(str, range(5000)))))
    assert Matcher(ADMIN, OnAmbiguity.HOLDS).matches(long)
    assert not Matcher(ADMIN, OnAmbiguity.FAILS).matches(long)
    assert not Matcher(header(TextKind.EXACT, "admin", invert=True), OnAmbiguity.FAILS).matches(long)


async def test_rate_limit_matches_any_value_and_explain_agrees(service: Service) -> None:
    limit = RateLimit("admins", 1e-6, 1.0, ADMIN)
    service.configure(rule(source="*"), limits=(limit,))
    calls = await service.caller()
    assert [await calls.status(roles("x", "admin")) for _ in range(2)] == ["0", "429"]
    assert await calls.status(roles("x")) == "0"
    web = service.mesh.snapshot("web").identity
    for fields, found in ((roles("x", "admin"), (limit,)), (roles("x"), ())):
        encoded = [(name.encode(), value.encode()) for name, value in fields]
        assert explain_inbound(service.engine.snapshot, web, encoded, 0.0).limits == found


# --- routes ------------------------------------------------------------------------------------------


def _asked(*values: str) -> Head:
    return head(*(("x-role", value) for value in values))


def test_routes_match_on_joined_header_values() -> None:
    assert not Matcher(ADMIN).matches(_asked("admin", "x"))
    assert Matcher(header(TextKind.EXACT, "admin, x")).matches(_asked("admin", "x"))
    assert Matcher(header(TextKind.PREFIX, "admin")).matches(_asked("admin", "x"))
    assert Matcher(HttpMatch(query=(QueryMatch("a", TextKind.EXACT, "2"),))).matches(head(path="/?a=1&a=2"))


# --- without the header --------------------------------------------------------------------------------

VALUE_KINDS = [kind for kind in TextKind if kind is not TextKind.PRESENT]


@pytest.mark.parametrize("on_ambiguity", OnAmbiguity)
@pytest.mark.parametrize("kind", VALUE_KINDS)
def test_missing_header_satisfies_only_inverted_present_match(
    kind: TextKind, on_ambiguity: OnAmbiguity
) -> None:
    """`HeaderUtility::matchHeaders` of Envoy, where `treat_missing_header_as_empty` is not set, as Consul
    leaves it for intentions and for routes."""
    inverted = Matcher(header(kind, "a", invert=True), on_ambiguity)
    assert not inverted.matches(_asked())
    assert inverted.matches(_asked("b"))
    assert not Matcher(header(kind, "a"), on_ambiguity).matches(_asked())
    assert Matcher(header(TextKind.PRESENT, invert=True), on_ambiguity).matches(_asked())
    assert not Matcher(header(TextKind.PRESENT, invert=True), on_ambiguity).matches(_asked(""))


async def test_inverted_match_requires_header_to_be_present(service: Service) -> None:
    service.configure(rule(allow(header(TextKind.EXACT, "guest", invert=True))))
    calls = await service.caller()
    found = [await calls.status(it) for it in (get(), roles("guest"), roles("user"))]
    assert found == ["403", "403", "0"]


async def test_extra_permission_can_deny_missing_header(service: Service) -> None:
    """As docs/reference/config-entries.md says."""
    absent, other = header(TextKind.PRESENT, invert=True), header(TextKind.EXACT, "user", invert=True)
    service.configure(rule(deny(absent), deny(other), allow()))
    calls = await service.caller()
    found = [await calls.status(it) for it in (get(), roles("guest"), roles("user"))]
    assert found == ["403", "403", "0"]
