"""A JWT's claims, from a config entry to the proxies that test them and to those that are too old."""

import json
import subprocess
import sys

import pytest

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import entry_from_json
from registry.mesh.compile import ALL_FEATURES, ProxyCompiler
from registry.mesh.matching import jwt_to_pb
from sidecar.policy.explain import explain_inbound
from tests.registry.mesh.cluster_catalogs import KEY, SETTINGS, ClusterCatalog
from tests.sidecar.gateways.jwt_rules import CLAIM_TESTS, CLAIM_VALUES, PROVIDER, bearing, requires
from tests.support.protocols.request_heads import NOW
from tests.support.real_processes.released import FOURTH_RELEASE, released_source
from weft.guards.kinds import Jwt
from weft.identity.spiffe import SpiffeId
from weft.protocol.features import CLAIMS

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


@pytest.mark.parametrize("place", PLACES)
def test_only_an_old_proxy_is_told_that_it_denies(place):
    site, old = site_with({"Word": "read"}, place), ALL_FEATURES - {CLAIMS}
    (problem,) = site.sidecar(old).problems
    assert "too old to test a claim's Word or Boolean" in problem
    assert not site.sidecar().problems and not site_with({"Value": "read"}, place).sidecar(old).problems


def test_another_word_or_boolean_weakens_the_guard():
    guards = [Jwt(jwt_to_pb(intentions_entry(it).jwt).SerializeToString()) for it in NEWER]
    assert all(one.implies(other) == (one is other) for one in guards for other in guards)


MATCHING_TOKENS = """
import json, sys
from sidecar.policy.inbound import parse_requirement
from sidecar.policy.tokens import TokenResult
from weft.pb.mesh.v1.mesh_pb2 import JwtRequirement
requirements, payloads = json.load(sys.stdin)
for encoded in requirements:
    (provider,) = parse_requirement(JwtRequirement.FromString(bytes.fromhex(encoded)))
    print(sum(all(map(TokenResult("idp", claims=it).has_claim, provider.claims)) for it in payloads))
"""


@pytest.mark.invariant("versions")
@pytest.mark.system
def test_released_sidecar_denies_on_a_claim_match_that_it_does_not_know(tmp_path):
    def requirement(test, place):
        resources = ProxyCompiler(SETTINGS).resources(site_with(test, place).world.state, KEY)
        rule = resources["intentions"].intentions.rules[0]
        return (rule if place == "entry" else rule.permissions[0]).jwt.SerializeToString().hex()

    payloads = [{"scope": it, **more} for it in CLAIM_VALUES for more in ({}, {"exp": NOW})]
    asked = json.dumps([[requirement(test, place) for test in NEWER for place in PLACES], payloads])
    command, source = [sys.executable, "-c", MATCHING_TOKENS], released_source(tmp_path, FOURTH_RELEASE)
    done = subprocess.run(command, input=asked, cwd=source, capture_output=True, text=True)
    assert done.stdout.split() == ["0", "0", str(len(payloads))] * len(NEWER), done.stderr
