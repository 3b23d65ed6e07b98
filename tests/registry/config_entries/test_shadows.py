"""A route is called dead only if an earlier one surely takes all of its requests."""

import pytest

from registry.config_entries.kinds import entry_from_json
from registry.config_entries.shadows import find_shadowing_rule, rule_lists
from tests.support.control_plane.changes import entry

BETA = {"Header": [{"Name": "x-beta", "Present": True}]}


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [
        ({}, BETA),
        ({"PathPrefix": "/"}, {"PathRegex": "/a.*"}),
        ({"PathPrefix": "/a"}, {"PathExact": "/a"}),
        ({"PathPrefix": "/a"}, {"PathPrefix": "/a", **BETA}),
        ({"PathPrefix": "/A", "CaseInsensitive": True}, {"PathPrefix": "/a"}),
        ({"PathRegex": "/[0-9]+"}, {"PathExact": "/7"}),
        ({"Methods": ["GET", "PUT"]}, {"Methods": ["GET"]}),
        ({"Service": "shop.Orders"}, {"Service": "shop.Orders", "Method": "Get"}),
        ({"Method": "Get"}, {"Service": "shop.Orders", "Method": "Get"}),
    ],
)
def test_broad_route_shadows_narrow_route_but_not_vice_versa(wide, narrow):
    def shadow(*rules):
        routes = [{"Match": {"GRPC" if {"Service", "Method"} & it.keys() else "HTTP": it}} for it in rules]
        ((_, parsed),) = rule_lists(entry_from_json(entry("router", Routes=routes)))
        return find_shadowing_rule(parsed, 1)

    assert (shadow(wide, narrow), shadow(narrow, wide)) == (0, None)
