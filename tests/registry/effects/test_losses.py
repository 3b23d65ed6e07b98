"""Only a write that may take access away needs confirmations."""

import pytest

from tests.support.control_plane.registry import running_registry

AUTHORIZER = {"ExtAuthz": {"Service": "auth"}}
PATHS_AS_SENT = {"HTTP": {"Incoming": {"RequestNormalization": {"InsecureDisablePathNormalization": True}}}}
HTTP = {"Protocol": "http"}
PERMISSIONS = {"Name": "web", "Permissions": [{"Port": "admin", "Action": "allow"}]}


def sources(**actions):
    return {"Sources": [{"Name": name, "Action": action} for name, action in actions.items()]}


def exports(**peers):
    rows = [
        {"Name": name, "Consumers": [{"Peer": peer} for peer in to.split()]} for name, to in peers.items()
    ]
    return {"Services": rows}


def listeners(*ports):
    return {"Listeners": [{"Port": port, "Protocol": "tcp", "Services": [{"Name": "db"}]} for port in ports]}


@pytest.mark.parametrize(
    ("key", "versions", "is_loss"),
    [
        ("service-intentions/orders", [sources(web="allow")], False),
        ("service-intentions/orders", [sources(web="deny"), sources(web="deny")], True),
        ("service-intentions/orders", [sources(web="deny"), sources(web="deny", job="allow")], False),
        ("service-intentions/orders", [sources(web="allow", job="allow"), sources(job="allow")], True),
        ("service-intentions/orders", [sources(web="allow"), {"Sources": [PERMISSIONS]}], True),
        ("service-intentions/orders", [sources(web="allow"), None], True),
        ("service-intentions/orders", [sources(web="deny"), None], False),
        ("default-intention/*", [{"Action": "deny"}], False),
        ("default-intention/*", [{"Action": "audit"}, {"Action": "deny"}], True),
        ("default-intention/*", [{"Action": "deny"}, {"Action": "audit"}], False),
        ("default-intention/*", [{"Action": "audit"}, None], True),
        ("service-defaults/orders", [HTTP], False),
        ("service-defaults/orders", [HTTP, HTTP | AUTHORIZER], True),
        ("service-defaults/orders", [HTTP | AUTHORIZER, HTTP], False),
        ("service-defaults/orders", [HTTP, None], False),
        ("mesh/mesh", [PATHS_AS_SENT, {}], True),
        ("mesh/mesh", [{}, PATHS_AS_SENT], False),
        ("proxy-defaults/global", [{"Config": {"protocol": "http"}}], False),
        ("exported-services/default", [exports(db="east"), exports(db="east west", web="east")], False),
        ("exported-services/default", [exports(db="east west"), exports(db="east")], True),
        ("exported-services/default", [exports(db="east"), None], True),
        ("ingress-gateway/edge", [listeners(81), listeners(81, 82)], False),
        ("ingress-gateway/edge", [listeners(81, 82), listeners(81)], True),
        ("service-resolver/orders", [{"ConnectTimeout": "1s"}, None], False),
    ],
)
async def test_last_write_of_an_entry_is_checked_only_if_it_is_a_loss(key, versions, is_loss):
    kind, name = key.split("/")
    async with running_registry(default_allow=False) as client:
        for version in versions:
            if version:
                await client.put("/v1/config", {"Kind": kind, "Name": name} | version)
            else:
                await client.call("DELETE", f"/v1/config/{key}")
        assert bool((await client.get(f"/v1/mesh/enforcement?entry={key}"))["Services"]) == is_loss


async def test_an_allow_that_follows_at_once_does_not_hide_a_loss():
    async with running_registry(default_allow=False) as client:
        await client.put("/v1/config", {"Kind": "service-intentions", "Name": "db"} | sources(web="deny"))
        await client.put("/v1/connect/intentions/exact?source=job&destination=db", {"Action": "allow"})
        assert (await client.get("/v1/mesh/enforcement?entry=service-intentions/db"))["Services"] == ["db"]
