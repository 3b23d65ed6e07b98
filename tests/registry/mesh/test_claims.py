"""A JWT's claims, from a config entry to the proxies that test them."""

import json

import pytest

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import entry_from_json
from registry.mesh.matching import jwt_to_pb
from sidecar.explain.decisions import explain_inbound
from tests.registry.mesh.cluster_catalogs import ClusterCatalog
from tests.sidecar.gateways.jwt_rules import CLAIM_TESTS, CLAIM_VALUES, PROVIDER, bearing, requires
from tests.support.protocols.request_heads import NOW
from weft.guards.kinds import Jwt
from weft.identity.spiffe import SpiffeId
from weft.proxy_rules.claims import Claim, Provider, claims_of

ALL_PATHS = {"PathPrefix": "/"}
PLACES = {
    "entry": lambda jwt: {"JWT": jwt, "Sources": [{"Name": "audit", "Action": "allow"}]},
    "allow": lambda jwt: _permitting({"Action": "allow", "HTTP": ALL_PATHS, "JWT": jwt}),
    "deny": lambda jwt: _permitting(
        {"Action": "deny", "HTTP": ALL_PATHS, "JWT": jwt}, {"Action": "allow", "HTTP": ALL_PATHS}
    ),
}
NEWER = [test for test, _ in CLAIM_TESTS if "Value" not in test]


def _permitting(*permissions):
    return {"Sources": [{"Name": "audit", "Permissions": list(permissions)}]}


def site_with(test, place="entry"):
    site = ClusterCatalog("east")
    site.put("jwt-provider", "idp", **PROVIDER)
    site.put("service-defaults", "web", Protocol="http")
    site.put("service-intentions", "web", **PLACES[place](requires(test)))
    return site


def intentions_entry(test):
    return entry_from_json({"Kind": "service-intentions", "Name": "web", "JWT": requires(test)})


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(("test", "passing"), CLAIM_TESTS, ids=str)
def test_sidecar_tests_values_words_and_booleans(test, passing, place):
    site = site_with(test, place)
    snapshot, caller = site.sidecar(), SpiffeId(site.domain, "dc1", "audit")
    request = (b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"web")

    def is_allowed(value):
        field = b"authorization", bearing(scope=value)["authorization"].encode()
        return explain_inbound(snapshot, caller, (*request, field), NOW).refused is None

    matching = [it for it in CLAIM_VALUES if is_allowed(it) == (place != "deny")]
    assert json.dumps(matching) == json.dumps(passing)


@pytest.mark.parametrize(
    ("test", "says"),
    [
        ({"Word": "read write"}, "Word: must be one word"),
        ({"Word": "read\twrite"}, "Word: must be one word"),
        ({"Word": "read", "Value": "read"}, "only one of"),
        ({"Boolean": False, "Word": "read"}, "only one of"),
        ({"Boolean": "true"}, "must be true or false"),
    ],
)
def test_unclear_claim_is_refused(test, says):
    with pytest.raises(InvalidEntry, match=says):
        intentions_entry(test)


def test_another_word_or_boolean_weakens_the_guard():
    guards = [Jwt(jwt_to_pb(intentions_entry(it).jwt).SerializeToString()) for it in NEWER]
    assert all(one.implies(other) == (one is other) for one in guards for other in guards)


def test_claims_are_read_where_0_5_0_puts_them():
    word = Claim(path=["scope"], word="read")
    never = Claim(path=["exp"], value="never")
    assert list(claims_of(Provider(claims=[never], all_claims=[word]))) == [word]
