"""Which intentions imply a permission for gRPC's health checks."""

import pytest

from registry.config_entries.kinds import entry_from_json
from registry.mesh.health_access import add_health_permissions
from registry.mesh.matching import permissions_to_pb
from weft.pb.mesh.v1 import mesh_pb2 as pb

HEALTH = "grpc.health.v1.Health"
TOKEN = {"JWT": {"Providers": [{"Name": "login"}]}}


def grpc(action, service="shop.Cart", method=""):
    return {"Action": action, "GRPC": {"Service": service, "Method": method}}


def http(action, prefix, **more):
    return {"Action": action, "HTTP": {"PathPrefix": prefix, **more}}


@pytest.mark.parametrize(
    ("written", "is_grpc", "expected"),
    [
        ([grpc("allow")], False, "- Check Watch"),
        ([http("allow", "/shop.Cart/")], False, "- Check Watch"),
        ([http("allow", "/Cart/")], True, "- Check Watch"),
        ([http("allow", "/Cart/"), http("allow", "/index.html")], False, "- -"),
        ([http("allow", "/metrics", Methods=["GET"])], True, "-"),
        ([grpc("deny")], True, "-"),
        ([grpc("deny"), grpc("allow", method="Get")], True, "- -"),
        ([http("deny", "/"), grpc("allow")], True, "- -"),
        ([grpc("allow"), http("deny", "/")], True, "- Check Watch -"),
        (
            [grpc("allow"), http("deny", "/", Header=[{"Name": "x-test", "Present": True}])],
            True,
            "- - Check Watch",
        ),
        ([grpc("allow"), grpc("deny", HEALTH)], True, "- -"),
        ([grpc("allow"), http("deny", "/"), http("deny", "/grpc.")], True, "- - -"),
        ([grpc("allow"), grpc("deny", HEALTH, "Watch")], True, "- - Check"),
        ([grpc("allow"), grpc("allow", HEALTH) | TOKEN], True, "- -"),
        ([grpc("allow") | TOKEN], True, "- Check+JWT Watch+JWT"),
        ([grpc("allow") | TOKEN, grpc("allow", "shop.Prices")], True, "- - Check Watch"),
    ],
)
def test_implied_permissions(written, is_grpc, expected):
    entry = entry_from_json(
        {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Permissions": written}]}
    )
    permissions = entry.sources[0].permissions
    rule = pb.Intentions.Rule(permissions=permissions_to_pb(permissions))
    add_health_permissions(rule, permissions, is_grpc=is_grpc)
    shown = (
        it.match.path_exact.removeprefix(f"/{HEALTH}/") + "+JWT" * it.HasField("jwt")
        if it.is_implied
        else "-"
        for it in rule.permissions
    )
    assert " ".join(shown) == expected
