"""Writing a route that leads nowhere gets a warning, and doctor finds it later."""

import json
from functools import partial

import pytest

from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import running_registry, service
from tests.support.real_processes.dev_mesh import in_thread
from weft_cli.program import run

SUBSETS = {it: {"Filter": f"{it} in Service.Tags"} for it in ("v1", "v2")}
TYPO = "a route of orders leads to ordres, but it has no instance in the mesh; did you mean orders?"
UNALLOWED = "a route of orders leads to stock, but no intention lets web call stock"


def entry(kind, name="orders", **fields):
    return {"Kind": kind, "Name": name, **fields}


def router(name="orders", **to):
    return entry(
        "service-router", name, Routes=[{"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": to}]
    )


def splitter(v2):
    splits = [{"Weight": 100 - v2, "ServiceSubset": "v1"}, {"Weight": v2, "ServiceSubset": "v2"}]
    return entry("service-splitter", Splits=splits)


def ingress(name):
    return entry("ingress-gateway", "edge", Listeners=[{"Port": 8080, "Services": [{"Name": name}]}])


async def intend(client, source, destination, action):
    await client.put(
        f"/v1/connect/intentions/exact?source={source}&destination={destination}", {"Action": action}
    )


async def populate(client):
    for it in (service("web", "orders", "virtual"), service("orders", Tags=["v1"]), service("stock")):
        await client.register(it)
    await client.register(service("stranger", "orders"))
    await intend(client, "*", "*", "deny")
    await intend(client, "web", "orders", "allow")


@pytest.fixture
async def write(client, tmp_path, capsys):
    async def written(*entries):
        files = [tmp_path / f"{at}.json" for at in range(len(entries))]
        for file, it in zip(files, entries, strict=True):
            file.write_text(json.dumps(it))
        words = ["config", "write", *map(str, files), "--http-addr", client.registry.http]
        assert await in_thread(run, words) == 0
        lines = capsys.readouterr().err.splitlines()
        return [it.removeprefix("warning: ") for it in lines if not it.startswith("note: this ")]

    await populate(client)
    return written


@pytest.fixture
async def client():
    async with running_registry() as made:
        yield made


@pytest.mark.parametrize(
    ("entries", "warning", "fails_calls"),
    [
        ([router(Service="ordres")], TYPO, True),
        ([router(Mirrors=[{"Service": "ordres"}])], TYPO, False),
        ([entry("service-resolver", Failover={"*": {"Service": "ordres"}})], TYPO, False),
        ([entry("service-resolver", Redirect={"Service": "ordres"})], TYPO, True),
        ([router(Service="stock")], f"{UNALLOWED}; try: weft intention create web stock", True),
        (
            [entry("service-resolver", Subsets=SUBSETS), splitter(v2=10)],
            "a route of orders leads to subset v2 of orders, but it has no instance in the mesh",
            True,
        ),
        (
            [entry("service-resolver", "ordres")],
            "ordres has no instance in the mesh; did you mean orders?",
            False,
        ),
        ([ingress("ordres")], "ordres has no instance in the mesh; did you mean orders?", True),
        (
            [ingress("orders")],
            "no intention lets edge call orders; try: weft intention create edge orders",
            True,
        ),
        (
            [entry("service-resolver", "unused", Redirect={"Service": "stock"})],
            "a route of unused leads to stock, but no intention lets its callers call stock",
            False,
        ),
    ],
)
async def test_route_to_unreachable_destination_gets_one_warning(
    client, write, entries, warning, fails_calls
):
    assert await write(*entries) == [warning]
    assert [it["FailsCalls"] for it in await client.get("/v1/mesh/dead-ends")] == [fails_calls]


@pytest.mark.parametrize(
    "entries",
    [
        [entry("service-resolver", Subsets=SUBSETS), splitter(v2=0)],
        [router("virtual", Service="orders")],
        [router(Service="virtual"), entry("service-resolver", "virtual", Redirect={"Service": "orders"})],
        [entry("service-defaults", "later", Protocol="http")],
    ],
)
async def test_valid_routes_get_no_warning(client, write, entries):
    assert await write(*entries) == []
    assert await client.get("/v1/mesh/dead-ends") == []


@pytest.mark.parametrize("action", ["allow", "deny"])
async def test_explicit_intention_suppresses_warning(client, write, action):
    await intend(client, "web", "stock", action)
    assert await write(router(Service="stock")) == []


async def test_empty_subset_with_failover_is_not_reported_as_failing_calls(client, write):
    failover = {"v2": {"ServiceSubset": "v1"}}
    await write(entry("service-resolver", Subsets=SUBSETS, DefaultSubset="v2", Failover=failover))
    assert [(it["Subset"], it["FailsCalls"]) for it in await client.get("/v1/mesh/dead-ends")] == [
        ("v2", False)
    ]


async def test_doctor_reports_unreachable_route_destination_with_fix(client, write, capsys):
    async def doctor():
        await in_thread(run, ["doctor", "--http-addr", client.registry.http])
        return " ".join(capsys.readouterr().out.split())

    await write(router(Service="stock"))
    said = await doctor()
    assert f"problem {UNALLOWED}" in said and "weft intention create web stock" in said
    await intend(client, "web", "stock", "allow")
    assert "ok each route leads to instances" in await doctor()
    assert "has the upstream" not in await doctor()
    await client.register(service("till", "stcok"))
    assert "till has the upstream stcok, which is not registered; did you mean stock?" in await doctor()


async def test_dead_ends_endpoint_is_filtered_by_acls():
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        put = partial(make, client, management)
        await put("/v1/config", router(Service="stock"))
        await put("/v1/connect/intentions/exact?source=*&destination=*", {"Action": "deny"})
        for it in (service("web", "orders"), service("stock")):
            await client.call("PUT", "/v1/agent/service/register", it, X_Consul_Token=management)

        async def seen(*names):
            rules = " ".join(f'service "{it}" {{ policy = "read" }}' for it in names)
            policy = await put("/v1/acl/policy", {"Name": "-".join(names), "Rules": rules})
            token = await put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})
            _, _, body = await client.call("GET", "/v1/mesh/dead-ends", X_Consul_Token=token["SecretID"])
            return [it["Callers"] for it in json.loads(body)]

        assert await seen("orders", "stock", "web") == [["web"]]
        assert await seen("orders", "stock") == [[]]
        assert await seen("orders", "web") == await seen("stock", "web") == []
