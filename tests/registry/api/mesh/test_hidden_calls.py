"""The owner of one service sees all its calls, but no name that the token may not read."""

import json

import pytest

from registry.processes.settings import AclSettings
from tests.registry.api.mesh.reporting import ReportingSidecars, pick
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import running_registry

SECRET_NAMES = ("alpha", "zulu", "vault", "n1")


class Owner:
    def __init__(self, client, management, secret):
        self.client = client
        self.management = management
        self.secret = secret
        self.mesh = ReportingSidecars(client)

    async def arrange(self, path, body):
        status, _, answer = await self.client.call("PUT", path, body, X_Consul_Token=self.management)
        assert status == 200, answer

    async def get(self, path):
        status, _, answer = await self.client.call("GET", f"/v1/mesh/{path}", X_Consul_Token=self.secret)
        assert status == 200, answer
        assert not [name for name in SECRET_NAMES if name in answer.decode()], answer
        return json.loads(answer)


@pytest.fixture
async def owner():
    async with running_registry(acl=AclSettings(default_allow=False)) as client:
        management = await bootstrap(client)
        policy = {"Name": "shop", "Rules": 'service "shop" { policy = "write" }'}
        await make(client, management, "/v1/acl/policy", policy)
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "shop"}]})
        owner = Owner(client, management, token["SecretID"])
        for source, destination in ("alpha", "shop"), ("zulu", "shop"), ("shop", "vault"):
            path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
            await owner.arrange(path, {"Action": "allow"})
        await owner.mesh.passes(10)
        await owner.mesh.passes(10)
        yield owner


@pytest.fixture
def incident(owner):
    owner.mesh.calls("alpha", "shop", {503: 30})
    owner.mesh.calls("zulu", "shop", {200: 70})
    owner.mesh.calls("shop", "vault", {503: 30}, no_instance=30)
    owner.mesh.calls("alpha", "vault", {200: 1000})


@pytest.mark.parametrize("path", ["graph", "graph?service=shop", "picture", "picture?focus=shop"])
@pytest.mark.parametrize("is_past", [False, True])
async def test_hidden_callers_and_upstreams_form_one_edge_each(owner, incident, path, is_past):
    await owner.mesh.passes(10)
    if is_past:
        at = (await owner.get("history"))["Points"][-1]["Time"]
        path += f"{'&' if '?' in path else '?'}at={at}&window=30s"
    edges = (await owner.get(path))["Edges"]
    assert [pick(edge, "Source", "Destination", "State", "Requests", "Errors") for edge in edges] == [
        ("(hidden callers)", "shop", "failing", 100, 30),
        ("shop", "(hidden upstreams)", "failing", 30, 30),
    ]


async def test_service_has_its_own_totals_now_and_in_its_history(owner, incident):
    found = await owner.get("service/shop")
    assert pick(found, "State", "Requests", "Errors", "Origin") == ("failing", 100, 30, False)
    assert found["Why"] == "from (hidden callers): 30 of 100 calls failed"
    assert [pick(route, "Source", "Requests") for route in found["Routes"]] == [("(hidden callers)", 100)]
    assert [service["Name"] for service in (await owner.get("graph"))["Services"]] == ["shop"]
    await owner.mesh.passes(10)
    for path, calls in ("history", 130), ("history?service=shop", 100):
        assert sum(point["Requests"] for point in (await owner.get(path))["Points"]) == calls


async def test_preview_of_an_intention_counts_hidden_callers(owner, incident):
    for source in "alpha", "zulu":
        path = f"/v1/connect/intentions/exact?source={source}&destination=shop"
        await owner.client.call("DELETE", path, X_Consul_Token=owner.management)
    await owner.mesh.passes(10)
    found = await owner.get("intention-preview?source=*&destination=shop&action=deny")
    assert found["Summary"] == "This would have denied 100 requests from (hidden callers)."


@pytest.mark.parametrize("path", ["graph?service=", "picture?focus=", "picture?search="])
async def test_asking_for_a_hidden_name_does_not_tell_whether_it_calls(owner, incident, path):
    assert await owner.get(f"{path}alpha") == await owner.get(f"{path}nobody")


@pytest.mark.parametrize("status", [200, 403])
async def test_intention_of_a_hidden_caller_is_not_named(owner, status):
    action = "allow" if status == 200 else "deny"
    await owner.arrange("/v1/connect/intentions/exact?source=alpha&destination=shop", {"Action": action})
    owner.mesh.calls("alpha", "shop", {status: 5}, **({"denied": 5} if status == 403 else {}))
    (edge,) = (await owner.get("graph"))["Edges"]
    assert pick(edge, "State", "Rule") == ("ok" if status == 200 else "denied", None)


@pytest.mark.parametrize("is_past", [False, True])
@pytest.mark.parametrize(
    ("ends", "deny", "shown"),
    [
        (("n1", "shop"), ("*", "*"), "* => *"),
        (("n1", "shop"), ("*", "shop"), "* => shop"),
        (("shop", "zulu"), ("shop", "*"), "shop => *"),
        (("shop", "zulu"), ("*", "zulu"), None),
    ],
)
async def test_deny_at_a_hidden_end_shows_if_it_has_no_hidden_name(owner, ends, deny, shown, is_past):
    path = "/v1/connect/intentions/exact?source={}&destination={}".format(*deny)
    await owner.arrange(path, {"Action": "deny"})
    owner.mesh.calls(*ends, {403: 5}, denied=5)
    await owner.mesh.passes(10)
    query = f"?at={(await owner.get('history'))['Points'][-1]['Time']}&window=30s" if is_past else ""
    (edge,) = (await owner.get(f"graph{query}"))["Edges"]
    assert edge["State"] == "denied"
    assert (edge["Rule"] and edge["Rule"]["Name"]) == shown


async def test_default_shows_at_a_hidden_end(owner):
    owner.mesh.calls("n1", "shop", {200: 5})
    owner.mesh.calls("shop", "zulu", {200: 5})
    assert [edge["Rule"]["Name"] for edge in (await owner.get("graph"))["Edges"]] == ["default allow"] * 2


@pytest.mark.parametrize(("check", "state"), [("passing", "idle"), ("critical", "down")])
async def test_hidden_instances_are_called_hidden_and_count_for_the_state(owner, check, state):
    definition = {
        "Name": "shop",
        "Port": 80,
        "Check": {"TTL": "1h", "Status": check},
        "Connect": {"Native": True},
    }
    await owner.arrange("/v1/agent/service/register", definition)
    (shop,) = (await owner.get("graph?service=shop"))["Services"]
    assert pick(shop, "State", "Instances", "InstancesHidden") == (state, 0, True)
    assert shop["Why"].endswith("hidden, because the token lacks node:read")


@pytest.mark.parametrize("is_past", [False, True])
async def test_words_count_no_single_hidden_service(owner, is_past):
    await owner.arrange("/v1/connect/intentions/exact?source=shop&destination=vault", {"Action": "deny"})
    owner.mesh.calls("alpha", "shop", {200: 37, 503: 3})
    owner.mesh.calls("zulu", "shop", {200: 40})
    owner.mesh.calls("shop", "vault", {200: 16, 403: 24}, denied=24)
    owner.mesh.calls("shop", "zulu", {200: 40})
    await owner.mesh.passes(10)
    query = f"?at={(await owner.get('history'))['Points'][-1]['Time']}&window=30s" if is_past else ""
    inbound = "3 of 80 calls failed; the state is that of the worst hidden service"
    for path in "graph", "picture":
        edges = (await owner.get(path + query))["Edges"]
        assert [edge["Why"] for edge in edges] == [inbound, "24 of 80 calls were denied"]
    found = await owner.get(f"service/shop{query}")
    assert found["Why"] == f"from (hidden callers): {inbound}"
    assert [route["Why"] for route in found["Routes"]] == ([] if is_past else [inbound])
