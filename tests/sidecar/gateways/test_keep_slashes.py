"""KeepSlashes lets `%2F` and `//` through a gateway and a sidecar, and leads past no rule of either."""

import pytest

from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.data_plane.http1 import raw_app
from tests.support.data_plane.ingress import gateway, listener, route, rule, running_edge

PATHS = ("/api/projects/a%2Fb/files?ref=%2f", "/api/exchanges/%2F//publish", "/api/a%5Cb")
KEEPS = {"Kind": "service-defaults", "Name": "git", "KeepSlashes": True}
ADMIN = (
    *("//admin/x", "/%2Fadmin/x", "/admin%2fx", "/admin%5Cx", "//host/admin/x", "/;//admin/x"),
    *("/api/..%2Fadmin/x", "/api%2F%2e%2e%2Fadmin/x", "/admin;a%2Fx", "/api/%2e%2e/admin/x"),
)


async def _tell_path(reader, writer):
    path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
    writer.write(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s" % (len(path), path))


@pytest.fixture
async def edge(tmp_path):
    async with raw_app(_tell_path) as app, running_edge(tmp_path) as running:
        await running.serve("git", app.port)
        await running.write(gateway(listener(running.port)), route(rule("/api/", "git"), rule("/web/")))
        yield running


async def seen(edge, paths=PATHS):
    """For each path, what the application got, or the status."""
    replies = [await edge.get(it) for it in paths]
    return tuple(it.body.decode() if it.status == 200 else it.status for it in replies)


def denying_admin():
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin/"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    sources = [{"Name": "edge", "Permissions": permissions}]
    return {"Kind": "service-intentions", "Name": "git", "Sources": sources}


async def test_service_keep_slashes_applies_at_gateway_and_sidecar(edge):
    await edge.write(denying_admin())
    assert await seen(edge) == (400, 400, 400)
    assert "KeepSlashes" in (await edge.get(PATHS[0])).headers["x-weft-detail"]
    await edge.write(KEEPS)
    assert await seen(edge) == PATHS
    assert await seen(edge, ["/web/a%2Fb", "/web//a"]) == (400, 400), "another service of the host"
    strict = {"MergeSlashes": True, "PathWithEscapedSlashesAction": "REJECT_REQUEST"}
    await edge.write({"Kind": "mesh", "HTTP": {"Incoming": {"RequestNormalization": strict}}})
    assert await seen(edge) == PATHS


@pytest.mark.invariant("bypass")
async def test_route_keep_slashes_does_not_weaken_intentions(edge):
    router = {"Kind": "service-router", "Name": "git", "Routes": [{"Match": {"HTTP": {"PathPrefix": "/a"}}}]}
    await edge.write(router, route(rule("/", "git", KeepSlashes=True), rule("/web/")))
    assert await seen(edge) == PATHS
    await edge.write(denying_admin())
    assert set(await seen(edge, PATHS + ADMIN)) == {400}
    assert "KeepSlashes" in (await edge.get(PATHS[0])).headers["x-weft-detail"]
    await edge.write(KEEPS)
    assert await seen(edge, ADMIN) == (403,) * 6 + (400,) * 4


@pytest.mark.invariant("bypass")
async def test_keep_slashes_setting_cannot_bypass_other_route_rules(edge):
    await edge.write(KEEPS, route(rule("/", "git"), rule("/admin/")))
    assert set(await seen(edge, ADMIN)) == {400}
    await edge.write(PROVIDER, route(rule("/", "git"), rule("/admin/", "git", JWT=asks(role="admin"))))
    assert await seen(edge, ADMIN) == (401,) * 6 + (400,) * 4
    await edge.write(route(rule("/a", "git", URLRewrite={"Path": "/public/"})))
    assert await seen(edge, ["/a/b%2Fc", "/a..%2Fadmin"]) == ("/public/b%2Fc", 400)


async def test_gateway_keep_slashes_applies_to_all_its_routes(edge):
    await edge.write(KEEPS | {"Name": "edge"})
    assert await seen(edge) == PATHS


async def test_keep_path_setting_forwards_raw_path_unless_rule_match_is_ambiguous(edge):
    signed = "/api/./a%7Eb", "/api/a/../b%c3%a4", "/api/../admin/x", "/%61dmin/x"
    await edge.write(route(rule("/", "git")), KEEPS | {"KeepSlashes": False, "KeepPath": True})
    assert await seen(edge, signed + PATHS) == signed + PATHS
    await edge.write(denying_admin())
    assert await seen(edge, signed + PATHS) == (400,) * 4 + PATHS
    await edge.delete("service-intentions/git")
    await edge.write(route(rule("/", "git"), rule("/web/")))
    assert await seen(edge, signed + PATHS) == (400,) * 4 + PATHS


async def test_keep_path_applies_through_resolver_redirect(edge):
    alias = {"Kind": "service-resolver", "Name": "alias", "Redirect": {"Service": "git"}}
    await edge.write(route(rule("/", "alias")), alias, KEEPS | {"KeepPath": True})
    assert await seen(edge, ["/./%7E"]) == ("/./%7E",)
