"""`weft config check-upgrade` names the services that callers have found through `--mesh-discovery`."""

from unittest.mock import Mock

import pytest

from weft_cli.supervisor.picked_ports import first_choice
from weft_cli.upgrade_checks.discovery import check_hosts_of_rows

DISCOVERED = first_choice("web-80 to orders")


@pytest.mark.parametrize(
    ("bound", "is_named"),
    [
        ({"LocalBindPort": DISCOVERED}, True),
        ({"LocalBindPort": DISCOVERED + 2}, True),
        ({"LocalBindPort": first_choice("web ORDERS_ADDR")}, False),
        ({"LocalBindPort": 9100}, False),
        ({"LocalBindSocketPath": "/run/orders"}, False),
    ],
)
def test_only_the_callee_of_a_discovered_upstream_is_noted(bound, is_named):
    proxy = {
        "DestinationServiceName": "web",
        "DestinationServiceID": "web-80",
        "Upstreams": [{"DestinationName": "orders"} | bound],
    }
    answers = {
        "/v1/catalog/services": {"web": [], "web-sidecar-proxy": []},
        "/v1/catalog/service/web": [{"ServiceProxy": None}],
        "/v1/catalog/service/web-sidecar-proxy": [{"ServiceProxy": proxy}],
    }
    findings = check_hosts_of_rows(Mock(get=answers.get))
    assert [(finding.name, finding.blocks) for finding in findings] == [("orders", False)] * is_named
