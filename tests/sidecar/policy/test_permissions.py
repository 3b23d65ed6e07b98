"""Permissions and tokens of a rule, against a plain reading of what Consul says of them."""

from hypothesis import given
from hypothesis import strategies as st

from sidecar.config.admission import Permission, Requirement
from sidecar.config.traffic import HeaderMatch, HttpMatch
from sidecar.h2.block import Head
from sidecar.policy.permissions import RequestAuthorizer, matches_on_path
from tests.support.identity.tokens import asks, provider, token, verifier_of
from tests.support.protocols.request_heads import NOW, head
from weft.proxy_rules.matches import TextKind

VERIFIERS = {name: verifier_of(provider(name, issuer=name)) for name in ("a", "b")}
TOKENS = {
    "": "",
    "a": token({"iss": "a", "exp": NOW + 100, "role": "admin"}),
    "b": token({"iss": "b", "nbf": NOW - 50}),
}


def per_request(*permissions: Permission, allow: bool = False, jwt: Requirement = ()) -> RequestAuthorizer:
    return RequestAuthorizer("intention x", allow, permissions, (jwt,), VERIFIERS)


def asked(path: str = "/", bearer: str = "", **fields: str) -> Head:
    more = [(name.replace("_", "-"), value) for name, value in fields.items()]
    if bearer:
        more.append(("authorization", f"Bearer {TOKENS[bearer]}"))
    return head(*more, path=path)


def test_first_matching_permission_wins_and_no_match_denies() -> None:
    it = per_request(
        Permission(False, HttpMatch(TextKind.PREFIX, "/admin")),
        Permission(True, HttpMatch(TextKind.PREFIX, "/", methods=("GET",))),
    )
    assert it.authorize(asked("/a"), "web", NOW).allowed
    denied = it.authorize(asked("/admin/x"), "web", NOW)
    assert (denied.allowed, denied.reason) == (False, "permission 0 of intention x denies")
    none = per_request(Permission(True, HttpMatch(TextKind.EXACT, "/b"))).authorize(asked("/a"), "web", NOW)
    assert (none.allowed, none.unproven) == (False, False)
    assert none.reason == "no permission of intention x matches"
    assert not none.findings


def test_permissions_declare_fields_that_cache_key_must_include() -> None:
    it = per_request(
        Permission(True, HttpMatch(headers=(HeaderMatch("x-a"), HeaderMatch("x-b", invert=True)))),
        Permission(True, None, asks("a")),
    )
    assert it.reads == {b"x-a", b"x-b", b"authorization"}
    assert not it.strict and per_request(Permission(True, HttpMatch(grpc_service="s", grpc_method=""))).strict
    assert matches_on_path(HttpMatch(TextKind.EXACT, "/")) and not matches_on_path(None)


def test_deny_only_permissions_block_caller_entirely() -> None:
    assert not per_request(Permission(False)).can_allow
    assert per_request(Permission(False), Permission(True)).can_allow


def test_denial_reports_missing_jwt_or_claim() -> None:
    it = per_request(Permission(True, None, asks("a", claims=[("role", "admin")])), jwt=())
    assert it.authorize(asked(bearer="a"), "web", NOW).allowed
    refused = it.authorize(asked(), "web", NOW)
    assert (refused.allowed, refused.unproven) == (False, True)
    assert refused.reason == "intention x: the request has no token of a"
    lacking = per_request(Permission(True, None, asks("a", claims=[("role", "root")]))).authorize(
        asked(bearer="a"), "web", NOW
    )
    assert lacking.reason.endswith("the token of a lacks a claim")


def test_decision_follows_jwt_nbf_and_exp() -> None:
    it = per_request(allow=True, jwt=asks("a", "b"))
    assert [it.authorize(asked(bearer="a"), "web", NOW + at).allowed for at in (129, 130)] == [True, False]
    assert [it.authorize(asked(bearer="b"), "web", NOW - at).allowed for at in (81, 80)] == [False, True]


requirements = st.sampled_from(
    [
        (),
        asks("a"),
        asks("b"),
        asks("a", "b"),
        asks("a", claims=[("role", "admin")]),
        asks("a", claims=[("role", "x")]),
    ]
)
prefixes = st.sampled_from(["/", "/a", "/a/b"])
sources = st.sampled_from([(), ("web",)])
matches = st.builds(HttpMatch, st.just(TextKind.PREFIX), prefixes, sources=sources)
permissions = st.builds(Permission, st.booleans(), st.none() | matches, requirements)


def _holds(requirement: Requirement, bearer: str, now: float) -> bool:
    if not requirement:
        return True
    valid = (bearer == "a" and now < NOW + 130) or (bearer == "b" and now >= NOW - 80)
    claims = [it.claims for it in requirement if it.provider == bearer]
    return valid and any(not it or it[0].value == "admin" for it in claims)


@given(
    st.lists(permissions, max_size=4), st.booleans(), requirements,
    st.sampled_from(["/", "/a", "/a/b/c", "/x"]),
    st.sampled_from(["", "a", "b"]), st.sampled_from(["web", "shop"]), st.integers(-300, 300),
)  # fmt: skip
def test_decisions_match_reference_implementation(
    said: list[Permission], allow: bool, jwt: Requirement, path: str, bearer: str, source: str, at: int
) -> None:
    now = NOW + at
    expected = allow
    if said:
        decisive = [
            it.allow
            for it in said
            if (
                it.match is None
                or (path.startswith(it.match.path) and source in (it.match.sources or (source,)))
            )
            and _holds(it.jwt, bearer, now)
        ]
        expected = decisive[0] if decisive else False
    expected = expected and _holds(jwt, bearer, now)
    it = per_request(*said, allow=allow, jwt=jwt)
    judged = it.authorize(asked(path, bearer), source, now)
    assert judged.allowed is expected
