"""Spellings that Consul takes and stores in another form."""

import orjson

from registry.config_entries.api_rules import parse_client_entry
from registry.config_entries.schema import to_document


def test_router_accepts_lowercase_method_and_null_meta_value():
    routes = [{"Match": {"HTTP": {"Methods": ["get"]}}}]
    body = {"Kind": "service-router", "Name": "a", "Routes": routes, "Meta": {"k": None}}
    shown = to_document(parse_client_entry(orjson.dumps(body)))
    assert (shown["Routes"][0]["Match"]["HTTP"]["Methods"], shown["Meta"]) == (["GET"], {"k": ""})


def test_quoted_numbers_give_the_same_entry_in_lists_and_optional_fields():
    def entries(spell):
        destination = {"NumRetries": spell(2), "RetryOnStatusCodes": [spell(502), spell(503)]}
        check = {"EnforcingConsecutive5xx": spell(50)}
        bodies = [
            {"Kind": "service-router", "Routes": [{"Destination": destination}]},
            {"Kind": "service-defaults", "UpstreamConfig": {"Defaults": {"PassiveHealthCheck": check}}},
        ]
        return [parse_client_entry(orjson.dumps({"Name": "a", **body})) for body in bodies]

    assert entries(str) == entries(int)
