"""404, 405 and OPTIONS come from the one route table: reference section 1."""

import re

import pytest

from registry.api.http.errors import MethodNotAllowed, NotFound
from registry.api.http.permission import GuardKind
from registry.api.http.route import Requires
from registry.api.route_table import RouteTable
from registry.api.routes import ROUTES
from tests.support.cases import for_each
from tests.support.control_plane.registry import Client

TABLE = RouteTable(ROUTES)


def test_no_route_is_listed_twice() -> None:
    assert len({(route.method, route.path) for route in ROUTES}) == len(ROUTES)


@for_each(ROUTES, lambda route: f"{route.method} {route.path}")
def test_every_route_is_found_by_its_own_path(route: object) -> None:
    prefix, colon, _ = route.path.partition(":")  # type: ignore[attr-defined]
    found, name = TABLE.route(route.method, prefix + ("a/b" if colon else ""))  # type: ignore[attr-defined]
    assert found is route
    assert name == ("a/b" if colon else "")


def test_route_http_methods_match_read_or_write_classification() -> None:
    changing = (Requires.BODY, Requires.UPLOAD)
    assert {route.method for route in ROUTES if route.needs in changing} == {"PUT", "DELETE", "POST"}
    reads = [route for route in ROUTES if route.needs not in changing]
    # Consul takes the overrides of a compilation as a body. The request to explain is a body too.
    by_post = {route.path for route in reads if route.method != "GET"}
    assert by_post == {"/v1/discovery-chain/:service", "/v1/mesh/explain"}


OPEN = {
    "/",
    "/v1/acl/bootstrap",  # who may call it is what it decides: once
    "/v1/acl/login",  # the bearer's token is what it judges
    "/v1/acl/oidc/auth-url",  # it stores nothing, and grants nothing
    "/v1/acl/oidc/callback",  # the provider's ID token is the proof
    "/v1/acl/oidc/device-auth",  # it stores nothing, and grants nothing
    "/v1/acl/oidc/device-token",  # the provider's ID token is the proof
    "/v1/acl/replication",
    "/v1/agent/connect/ca/roots",
    "/v1/agent/machine",  # a path, for this machine alone; the file's mode guards the key
    "/v1/catalog/datacenters",
    "/v1/connect/ca/roots",
    "/v1/internal/ui/oidc-auth-methods",  # the names on the sign-in form's buttons
    "/v1/join",  # the join token is the proof
    "/v1/join/again",  # and so is an agent's last key
    "/v1/join/server",  # a server's join token is the proof
    "/v1/join/cluster",  # roots and addresses, which other open routes show too
    "/v1/openapi.json",  # what there is to be asked, and nothing of what is known
    "/v1/status/leader",
    "/v1/status/peers",
    "/v1/ui-session",  # a sign-in judges the token in its body, and anybody may sign out
}


@pytest.mark.invariant("rights")
def test_only_listed_routes_skip_acl_checks() -> None:
    assert {route.path for route in ROUTES if route.guard.kind is GuardKind.OPEN} == OPEN


def test_route_with_acl_check_before_handler_declares_acl_resource() -> None:
    for route in ROUTES:
        assert (route.guard.kind is GuardKind.BEFORE) == bool(route.guard.resource), route.path


def test_unknown_path_and_missing_v1_prefix_get_different_errors() -> None:
    with pytest.raises(NotFound, match=r"not a recognized HTTP API endpoint\n$"):
        TABLE.find("/v1/nothing")
    with pytest.raises(NotFound, match=r"ensure the path starts with '/v1/'\n$"):
        TABLE.find("/nothing")


def test_wrong_method_error_lists_allowed_methods() -> None:
    with pytest.raises(MethodNotAllowed, match=r"^method POST not allowed$") as refusal:
        TABLE.route("POST", "/v1/connect/intentions/exact")
    assert refusal.value.allowed == ("DELETE", "GET", "PUT")


async def test_server_derives_404_and_405_from_route_table(client: Client) -> None:
    status, headers, body = await client.call("POST", "/v1/agent/services")
    assert (status, headers["Allow"], body) == (405, "OPTIONS,GET", b"method POST not allowed")
    status, headers, body = await client.call("OPTIONS", "/v1/connect/intentions/exact")
    assert (status, headers["Allow"], body) == (200, "OPTIONS,DELETE,GET,PUT", b"")
    status, headers, body = await client.call("GET", "/v1/nothing/x")
    assert (status, body) == (404, b"Invalid URL path: not a recognized HTTP API endpoint\n")
    assert headers["Content-Type"] == "text/plain; charset=utf-8"


async def test_root_page_points_to_openapi_document(client: Client) -> None:
    status, _, body = await client.call("GET", "/")
    assert status == 200
    assert b"ui_config" not in body, "a setting that nobody can make"
    (path,) = re.findall(r"/v1/\S+\.json", body.decode())
    assert "paths" in await client.get(path)


async def test_unprintable_characters_in_a_path_are_refused(client: Client) -> None:
    assert (await client.call("GET", "/v1/health/service/a%01b"))[0] == 400
