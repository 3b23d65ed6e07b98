"""`weft config check-upgrade` names the stored guards, denies and retries whose effect changes."""

from types import SimpleNamespace

import pytest

from tests.sidecar.gateways.jwt_rules import asks
from tests.support.data_plane.ingress import gateway, listener, route, rule
from weft_cli.commands.config_check_upgrade import CHECKS
from weft_cli.upgrade_checks import guards

ADMIN = rule("/admin/", JWT=asks())
ALLOW = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
DENY = {"Action": "deny", "HTTP": {"PathPrefix": "/admin/"}}
TO_WEST = {"Kind": "service-resolver", "Name": "web", "Failover": {"*": {"Targets": [{"Peer": "west"}]}}}
CHECK = {"Name": "admin", "ExtAuthz": {"Service": "policy"}}


def intention(**source):
    return {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "jobs", **source}]}


def router(**destination):
    return {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": destination}]}


def defaults(*ports):
    return {"Kind": "service-defaults", "Name": "web", "Ports": [*ports]}


@pytest.mark.parametrize(
    ("entries", "kinds"),
    [
        ([route(ADMIN, rule("/api/", URLRewrite={"Path": "/"}))], ["rewrite"]),
        ([route(ADMIN, rule()), router(PrefixRewrite="/")], ["rewrite"]),
        ([route(ADMIN, rule("/api/", URLRewrite={"Path": "/v2/"}))], []),
        ([route(ADMIN, rule("/api/", "blog", URLRewrite={"Path": "/"}))], []),
        ([intention(Permissions=[DENY, ALLOW])], ["deny"]),
        ([intention(Permissions=[ALLOW, DENY])], []),
        ([intention(Permissions=[{"Action": "deny", "Port": "admin"}, ALLOW])], ["port"]),
        ([defaults(CHECK)], ["port"]),
        ([defaults(CHECK, {"Name": "http"})], []),
        ([router(NumRetries=2), route(rule(RetryFilter={"NumRetries": 1}))], ["retry", "retry"]),
        ([router(NumRetries=2, RetryOn=["unavailable"])], []),
        ([TO_WEST, intention(Action="deny")], ["failover"]),
        ([TO_WEST, intention(Action="allow")], []),
    ],
)
def test_entry_is_named_only_if_its_effect_changes(entries, kinds):
    def get(path):
        if path == "/v1/catalog/service/web":
            return [{"Node": "vm1", "ServiceID": "web-1", "ServicePorts": [{"Name": "http"}]}]
        return [entry for entry in (gateway(listener(80)), *entries) if path == f"/v1/config/{entry['Kind']}"]

    checks = (check for check in CHECKS.values() if check.__module__ == guards.__name__)
    assert [finding.kind for check in checks for finding in check(SimpleNamespace(get=get))] == kinds
