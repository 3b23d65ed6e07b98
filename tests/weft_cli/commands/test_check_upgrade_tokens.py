"""What `weft config check-upgrade` says of tokens that end, and of the token for all services."""

from types import SimpleNamespace

from weft.protocol.server_tokens import MADE_BY_INIT
from weft_cli.upgrade_checks import tokens

TOKENS = [
    {"AccessorID": "lasting", "Description": MADE_BY_INIT},
    {"AccessorID": "leased", "Description": "Vault web root 1700000000"},
    {"AccessorID": "login", "Description": "", "ExpirationTime": "2027-01-01T00:00:00Z"},
    {"AccessorID": "idle", "Description": "", "ExpirationTime": "2027-01-01T00:00:00Z"},
]


def get(path, accessor="", policy="", **_):
    return {
        "/v1/acl/policies": [{"ID": "p", "Name": "any-service", "Description": MADE_BY_INIT}],
        "/v1/acl/tokens": TOKENS[:1] if policy == "p" else TOKENS,
        "/v1/acl/holdings": {"Tokens": [{"Credentials": [] if accessor == "idle" else ["dc1/vm1/web"]}]},
    }[path]


def test_tokens_that_will_take_instances_with_them_are_noted():
    found = list(tokens.check_ending_tokens(SimpleNamespace(get=get)))
    assert [(finding.name, "dc1/vm1/web" in finding.text, finding.blocks) for finding in found] == [
        ("leased", True, False),
        ("login", True, False),
    ]


def test_token_for_all_services_is_noted():
    found = tokens.check_services_token(SimpleNamespace(get=get))
    assert [(finding.name, finding.blocks) for finding in found] == [("lasting", False)]
