"""A deny of a port closes that port, and changes nothing at the others."""

import pytest

from registry.mesh.access import guards_between
from tests.support.control_plane.registry import running_registry
from weft.guards.kinds import has_denial

PORTS = "admin", "http", "metrics"
ALLOW = {"Action": "allow"}
DENY = {"Action": "deny"}
ONLY_HTTP = {"Permissions": [{"Action": "allow", "Port": "http"}]}
ONLY_PUBLIC = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}]}
DENY_ADMIN = DENY | {"Ports": ["admin"]}


async def write(client, source, destination, body):
    path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
    status, _, text = await client.call("PUT", path, body)
    return status, text.decode()


def access(client, caller, default_allow):
    """For each port: closed, or the kinds of guards that a call meets."""
    state = client.registry.log.view()
    guards = {port: guards_between(state, caller, "orders", port, default_allow) for port in PORTS}
    return {
        port: "closed" if has_denial(found) else [type(guard) for guard in found]
        for port, found in guards.items()
    }


@pytest.mark.parametrize("default_allow", [False, True])
async def test_the_other_ports_stay_as_they_were(default_allow):
    scenes = [
        [],
        [("*", "orders", ALLOW)],
        [("*", "orders", DENY), ("*", "*", ALLOW)],
        [("web", "*", DENY)],
        [("*", "orders", ONLY_HTTP)],
        [("*", "orders", ONLY_PUBLIC)],
        [("web", "orders", ALLOW)],
        [("web", "orders", DENY)],
        [("web", "orders", DENY | {"Ports": ["metrics"]})],
    ]
    async with running_registry(default_allow=default_allow) as client:
        for scene in scenes:
            for row in scene:
                assert (await write(client, *row))[0] == 200
            before = access(client, "web", default_allow)
            for _ in range(2):
                assert (await write(client, "web", "orders", DENY_ADMIN))[0] == 200
                assert access(client, "web", default_allow) == before | {"admin": "closed"}, scene
            for name in "orders", "*":
                await client.call("DELETE", f"/v1/config/service-intentions/{name}")


async def test_audit_mode_keeps_the_other_ports_open_but_not_to_a_peer():
    async with running_registry(default_allow=False) as client:
        await client.put("/v1/config", {"Kind": "default-intention", "Name": "*", "Action": "audit"})
        for source, others in ("web", "allow"), ("web@east", "deny"):
            await write(client, source, "orders", DENY_ADMIN)
            row = await client.get(f"/v1/connect/intentions/exact?source={source}&destination=orders")
            assert row["Permissions"] == [
                {"Action": "deny", "Port": "admin"},
                {"Action": others, "Port": "*"},
            ]


async def test_a_deny_for_callers_whose_access_differs_is_refused():
    async with running_registry(default_allow=True) as client:
        await write(client, "tool", "*", DENY)
        status, text = await write(client, "*", "orders", DENY_ADMIN)
        assert (status, text.endswith("deny the port to tool by name")) == (409, True)
        await write(client, "tool", "orders", DENY_ADMIN)
        assert (await write(client, "*", "orders", DENY_ADMIN))[0] == 200
        assert set(access(client, "tool", True).values()) == {"closed"}

        group = {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "east"}]}
        await client.put("/v1/config", group | {"IncludeLocal": True})
        assert (await write(client, "web@group:shops", "orders", DENY_ADMIN))[0] == 409


async def test_ports_need_a_deny_for_one_service():
    async with running_registry() as client:
        for destination, body in ("orders", DENY_ADMIN | ALLOW), ("*", DENY_ADMIN):
            assert (await write(client, "web", destination, body))[0] == 400
