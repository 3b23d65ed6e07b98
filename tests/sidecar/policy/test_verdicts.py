"""A cached verdict is the one that the rules give for the request alone."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sidecar.config.admission import BEARER, Permission, TokenLocation, TokenSource
from sidecar.config.traffic import HeaderMatch, HttpMatch
from sidecar.h2.decoder import Decoder
from sidecar.h2.encoder import Encoder
from sidecar.policy.permissions import RequestAuthorizer
from sidecar.policy.verdicts import VERDICTS_MAX, VerdictCache, withheld_headers
from tests.support.identity.tokens import asks, jwks, provider, token, verifier_of
from tests.support.protocols.request_heads import NOW, head

LOCATIONS = BEARER, TokenLocation(TokenSource.HEADER, "x-token"), TokenLocation(TokenSource.COOKIE, "t")
VERIFIERS = {
    "a": verifier_of(provider("a", locations=LOCATIONS, forward_header="x-a")),
    "b": verifier_of(provider("b", locations=LOCATIONS[1:], forward_header="x-b", jwks=jwks("ed25519"))),
}
TOKENS = [
    token(by="other"),
    *(
        token({"sub": user, "role": role, "nbf": NOW, "exp": NOW + life_s}, by=by)
        for by in ("p256", "ed25519")
        for user, role, life_s in (("ada", "admin", 100), ("bob", "admin", 300), ("cy", "guest", 300))
    ),
]
ADMIN = [("role", "admin")]


class Rules:
    """Judges the requests of one head through the cache, and counts how often the rules run."""

    def __init__(self, *permissions):
        self.authorizer = RequestAuthorizer("x", False, permissions, (), VERIFIERS)
        self.runs = 0
        self._decoder = Decoder(requests=True)
        self.cache = VerdictCache(self._decode(head()).head, self.authorizer.matcher_reads, self._judge)

    def _decode(self, request):
        return self._decoder.decode(Encoder().encode(request.fields))

    def _judge(self, read, sent, now):
        self.runs += 1
        verdict = self.authorizer.authorize(read, "web", now, sent)
        return verdict.findings, verdict

    def verdict(self, request, now=NOW):
        return self.cache.result_for(self._decode(request), now)


requirements = st.sampled_from(
    [(), asks("a"), asks("b"), asks("a", "b"), asks("a", claims=ADMIN), asks("b", "a", claims=ADMIN)]
)
matches = st.sampled_from([None, *(HttpMatch(headers=(HeaderMatch(it),)) for it in ("x-v", "x-token"))])
fields = st.sampled_from(
    [
        ("x-v", "1"),
        *(("authorization", f"Bearer {it}") for it in TOKENS),
        *(("x-token", it) for it in TOKENS),
        *(("cookie", f"t={it}") for it in TOKENS),
    ]
)
requests = st.tuples(st.lists(fields, max_size=2), st.sampled_from([-100, 0, 0, 200]))


@pytest.mark.invariant("caches")
@given(
    st.lists(st.builds(Permission, st.booleans(), matches, requirements), min_size=1, max_size=3),
    st.lists(requests, min_size=10, max_size=30),
)
def test_cached_verdict_matches_uncached(permissions, sent):
    rules = Rules(*permissions)
    for own, ahead_s in sent:
        request, now = head(*own), NOW + ahead_s
        cached, alone = rules.verdict(request, now), rules.authorizer.authorize(request, "web", now)
        assert cached[:3] == alone[:3]
        assert withheld_headers(cached.findings) == withheld_headers(alone.findings)
        valid = [it.verifier.verify(request) for it in alone.findings if not it.error]
        assert list(rules.cache.claims) == [field for it in valid for field in it.forwarded]


def test_rules_run_once_for_each_kind_of_user():
    rules = Rules(Permission(True, None, asks("a", claims=ADMIN)))
    for number in range(30):
        role = ("admin", "guest", "clerk")[number % 3]
        own = token({"sub": str(number), "role": role, "exp": NOW + number})
        assert rules.verdict(head(("authorization", f"Bearer {own}"))).allowed is (role == "admin")
        assert dict(rules.cache.claims) == {b"x-a": own.split(".")[1].encode()}
    assert rules.runs == 2


@pytest.mark.invariant("caches")
def test_cached_verdict_does_not_outlive_each_users_jwt():
    rules = Rules(Permission(True, None, asks("a")))
    ada, bob = (head(("authorization", f"Bearer {it}")) for it in TOKENS[1:3])
    assert [rules.verdict(it).allowed for it in (ada, bob)] == [True, True]
    assert [rules.verdict(it, NOW + 200).allowed for it in (bob, ada, bob)] == [True, False, True]


def test_header_of_token_is_withheld_wherever_the_last_user_had_it():
    rules = Rules(Permission(True, None, asks("a")))
    for name, value in (("authorization", f"Bearer {TOKENS[1]}"), ("x-token", TOKENS[1])):
        assert withheld_headers(rules.verdict(head((name, value))).findings) == {name.encode()}


def test_verdict_cache_is_bounded():
    roles = [str(it) for it in range(VERDICTS_MAX + 1)]
    rules = Rules(*(Permission(True, None, asks("a", claims=[("role", it)])) for it in roles))
    for role in (*roles, roles[0]):
        assert rules.verdict(head(("authorization", f"Bearer {token({'role': role})}"))).allowed
    assert rules.runs == len(roles) + 1
