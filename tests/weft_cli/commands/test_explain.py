"""`weft explain`, against a real registry; no sidecar runs."""

import json
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import patch

import pytest

from tests.support.real_processes.dev import Dev, running_dev
from weft.api_client.client import ApiClient
from weft_cli.commands import explain
from weft_cli.program import run

Weft = Callable[..., str]
ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": "service-defaults", "Name": "orders", "MaxInboundRequests": 8},
    {
        "Kind": "service-resolver",
        "Name": "orders",
        "DefaultSubset": "v1",
        "Subsets": {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")},
    },
    {
        "Kind": "service-splitter",
        "Name": "orders",
        "Splits": [{"Weight": 95, "ServiceSubset": "v1"}, {"Weight": 5, "ServiceSubset": "v2"}],
        "Sticky": [{"Field": "header", "FieldValue": "x-user"}],
    },
    {
        "Kind": "service-router",
        "Name": "orders",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/admin/", "Header": [{"Name": "x-beta", "Exact": "1"}]}},
                "Destination": {
                    "ServiceSubset": "v2",
                    "PrefixRewrite": "/",
                    "NumRetries": 2,
                    "RequestTimeout": "3s",
                },
            }
        ],
    },
    {
        "Kind": "service-intentions",
        "Name": "orders",
        "Sources": [
            {
                "Name": "web",
                "Permissions": [
                    {"Action": "deny", "HTTP": {"PathPrefix": "/secret"}},
                    {"Action": "allow", "HTTP": {"Methods": ["GET"]}},
                ],
            }
        ],
    },
    {
        "Kind": "service-rate-limits",
        "Name": "orders",
        "Limits": [{"Name": "each", "RequestsPerSecond": 50, "PerCaller": True}],
    },
    {
        "Kind": "service-faults",
        "Name": "orders",
        "Faults": [
            {
                "Name": "slow",
                "Percent": 10,
                "Delay": {"Fixed": "200ms"},
                "EndsAt": "2999-01-01T00:00:00Z",
            }
        ],
    },
)


def _register(dev: Dev, name: str, version: str = "", upstreams: tuple[str, ...] = (), **more: Any) -> None:
    service = name if not version else f"{name}-{version}"
    proxy = {
        "Upstreams": [{"DestinationName": it, "LocalBindPort": 9_200 + n} for n, it in enumerate(upstreams)]
    }
    meta = {"version": version} if version else {}
    sidecar = {"Proxy": proxy, "Meta": meta, "Check": {"TTL": "1h", "Status": "passing"}}
    dev.register(
        {"ID": service, "Name": name, "Port": 8_080, "Meta": meta, "Connect": {"SidecarService": sidecar}}
        | more
    )


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--node-name", "n1", "--default-intention", "deny") as found:
        _register(found, "web", upstreams=("orders",))
        for version in ("v1", "v2"):
            _register(found, "orders", version)
        _register(found, "orders", "v3")
        for entry in ENTRIES:
            found.ok("PUT", "/v1/config", entry)
        yield found


@pytest.fixture
def weft(dev: Dev, capsys: pytest.CaptureFixture[str]) -> Weft:
    def call(*arguments: str, code: int = 0) -> str:
        assert run(["explain", *arguments, "--http-addr", dev.http]) == code
        told = capsys.readouterr()
        return told.out if code == 0 else told.err

    return call


def test_a_request_is_explained_as_a_tree(weft: Weft) -> None:
    told = weft("web", "orders", "--path", "/items")
    for line in (
        "web -> orders: GET /items",
        "|- route orders/0 does not match: it requires that path begins with /admin/"
        "  [service-router/orders Routes[0]]",
        "|- route default matches every request  [service-router/orders: none of its routes matches]",
        "|- 95 % of requests go to v1.orders.default.default.dc1"
        "  [service-splitter/orders; service-resolver/orders Subsets[v1]]",
        "`- 5 % of requests go to v2.orders.default.default.dc1"
        "  [service-splitter/orders; service-resolver/orders Subsets[v2]]",
        "|  |- requests go to 1 of 3 instances",
        "|  |  `- orders-v3 at ",
        "left out: the subset's filter excludes its sidecar's record, orders-v2-sidecar-proxy: "
        "Service.Meta.version == v1",
        "orders allows the request for /items: permission 1 of intention web => orders allows",
        "[intention web => orders, precedence 9]",
        "rate limit each allows 50 requests/s and bursts of 50 for each caller"
        "  [service-rate-limits/orders Limits]",
        "MaxInboundRequests limits each instance to 8 at once",
        "fault slow hits 10 % of requests with a delay (0.2s)  [service-faults/orders Faults]",
    ):
        assert line in told, f"{line!r} is not in\n{told}"


def test_matching_route_shows_its_conditions_and_actions(weft: Weft) -> None:
    told = weft("web", "orders", "--path", "/admin/secret", "--header", "x-beta=1")
    assert "route orders/0 matches, because path begins with /admin/ and header x-beta is 1" in told
    assert "times out after 3 s, counting all attempts" in told
    assert "up to 3 attempts" in told
    assert "retries on connect-failure, refused-stream, unavailable" in told
    assert "limits retries to 20 %" in told
    assert "prefix is rewritten to /" in told
    assert "orders refuses it with 403: permission 0 of intention " in told, "by the path that goes on"


def test_json_format_gives_structured_explanation(weft: Weft) -> None:
    user = ("--header", "x-user=7", "--format", "json")
    found = json.loads(weft("web", "orders", "--path", "/items", *user))
    (side,) = found["Sides"]
    assert (side["ByHash"], side["Percent"]) == (True, 100.0)
    target = found["Targets"][side["Target"]]
    assert [it["ServiceID"] for it in target["Instances"] if it["Takes"]] == [f"orders-{target['Subset']}"]
    arrival = found["Arrivals"][side["Target"]]
    assert (arrival["Allowed"], arrival["Path"]) == (True, "/items")
    call = json.loads(weft("web", "orders", "--grpc", "shop.Orders/Get", "--format", "json"))
    assert call["Request"]["Path"] == "/shop.Orders/Get"
    assert {it["Allowed"] for it in call["Arrivals"].values()} == {False}, "only GET is let in"


def test_unexplainable_request_fails_with_fix_hint(weft: Weft) -> None:
    assert "web has no upstream payments: add it to Proxy.Upstreams" in weft("web", "payments", code=1)
    assert "service 'nobody' is not registered" in weft("nobody", "orders", code=1)
    assert "must be NAME=VALUE" in weft("web", "orders", "--header", "x", code=2)
    assert "the request is not valid HTTP" in weft("web", "orders", "--path", "x y", code=2)


def test_unhealthy_instance_is_listed_as_excluded(dev: Dev, weft: Weft) -> None:
    dev.ok("PUT", "/v1/agent/check/fail/service:orders-v2-sidecar-proxy")
    told = weft("web", "orders", "--path", "/admin/", "--header", "x-beta=1")
    assert "excluded: check service:orders-v2-sidecar-proxy is critical" in told
    assert "no instance is available, so the caller gets 503 or UNAVAILABLE" in told
    dev.ok("PUT", "/v1/agent/check/pass/service:orders-v2-sidecar-proxy")


def _proxy_in_catalog(dev: Dev, name: str, **proxy: Any) -> None:
    """As a client of Consul writes both rows, which leaves out what has a default."""
    said = {
        "DestinationServiceName": name,
        "Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9_300}],
    }
    node = {"Node": "far", "Address": "10.9.8.7"}
    dev.ok("PUT", "/v1/catalog/register", {**node, "Service": {"Service": name, "Port": 8_081}})
    row = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 21_001, "Proxy": said | proxy}
    dev.ok("PUT", "/v1/catalog/register", {**node, "Service": row})


def test_a_sidecar_without_a_local_port_is_explained(dev: Dev, weft: Weft) -> None:
    _proxy_in_catalog(dev, "shop", DestinationServiceID="shop")
    assert "shop -> orders: GET /" in weft("shop", "orders")


def test_service_without_port_can_call_but_not_be_called(dev: Dev, weft: Weft) -> None:
    _proxy_in_catalog(dev, "stray")
    assert "stray -> orders: GET /" in weft("stray", "orders")
    _proxy_in_catalog(dev, "lost", Upstreams=[{"DestinationName": "stray", "LocalBindPort": 9_301}])
    told = weft("lost", "stray")
    assert "the sidecar of stray has no application port" in told
    assert "Proxy.LocalServicePort" in told
    assert "Proxy.DestinationServiceID" in told


@pytest.mark.parametrize("path", ["/items", "/admin/users", "/secret"])
def test_api_explanation_matches_cli(weft: Weft, dev: Dev, path: str) -> None:
    asked = {"Source": "web", "Destination": "orders", "Path": path, "Headers": {"x-beta": "1"}}
    arguments = ("web", "orders", "--path", path, "--header", "x-beta=1")
    found = dev.ok("POST", "/v1/mesh/explain", asked)
    branches = [line[3:] for line in weft(*arguments).splitlines() if line.startswith(("|-", "`-"))]
    assert [text for text, _ in found.pop("Steps")] == branches
    assert found | {"Index": 0} == json.loads(weft(*arguments, "--format", "json")) | {"Index": 0}


@pytest.mark.parametrize(
    ("change", "status", "message"),
    [
        ({"Source": ""}, 400, "Source and Destination are required"),
        ({"Source": "nobody"}, 404, "is not registered"),
        ({"Source": "web@east"}, 400, "no established peering east"),
        ({"Destination": "nobody"}, 400, "has no upstream nobody"),
        ({"Headers": {"a b": "c"}}, 400, "is not valid HTTP"),
        ({"Path": "/" * 20_000}, 400, "run `weft explain`"),
    ],
)
def test_api_rejects_unexplainable_request_with_reason(
    dev: Dev, change: Any, status: int, message: str
) -> None:
    found, text = dev.call("POST", "/v1/mesh/explain", {"Source": "web", "Destination": "orders"} | change)
    assert found == status and message in text.decode()


@pytest.mark.invariant("versions")
def test_settings_of_a_newer_server_are_ignored_with_a_warning(fake, capsys):
    fake.answers({"Index": 1, "Resources": [{"name": "proxy", "proxy": {"service": "web", "quota": 1}}]})
    with patch("sidecar.explain.request.ProxyView", lambda _, resources: list(resources)):
        (resource,) = explain._fetch_proxy_view(ApiClient(fake.address), "web", "")
    assert resource.proxy.service == "web"
    assert "ignores the newer settings in proxy of web" in capsys.readouterr().err
