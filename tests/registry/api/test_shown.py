"""A write with `?shown=` accepts the findings of its preview, and no others."""

import pytest

from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.refusals import id_in

EXACT = "/v1/connect/intentions/exact"


@pytest.fixture
async def api():
    async with guarded_registry() as registry:
        for name in "web", "orders":
            await registry.told("PUT", "/v1/agent/service/register", {"Name": name})
        yield registry


async def preview_of(api, kind, name):
    return (await api.told("GET", f"/v1/internal/ui/deletion?kind={kind}&name={name}"))["Preview"]


async def refusal(api, method, path, body=None):
    status, *_, text = await api.call(method, path, body, MANAGEMENT)
    assert status == 409, text
    return str(text)


async def test_a_folder_that_has_grown_needs_a_new_consent(api):
    await api.told("PUT", "/v1/kv/app/1", "x")
    preview = await preview_of(api, "keys", "app/")
    assert preview["Findings"] == ["this deletes 1 key"]
    await api.told("PUT", "/v1/kv/app/2", "x")
    path = f"/v1/kv/app/?recurse&shown={preview['ID']}"
    text = await refusal(api, "DELETE", path)
    assert "this deletes 2 keys" in text
    await api.told("DELETE", f"{path}&accept={id_in(text)}")
    assert await api.told("GET", "/v1/kv/?keys") == []


async def test_only_who_may_delete_a_folder_gets_its_count(api):
    assert (await api.call("GET", "/v1/internal/ui/deletion?kind=keys&name=app/", None, ""))[0] == 403


async def test_a_policy_names_its_users_and_stays_for_a_new_one(api):
    policy = await api.told("PUT", "/v1/acl/policy", {"Name": "read", "Rules": 'operator = "read"'})
    await api.told("PUT", "/v1/acl/role", {"Name": "team", "Policies": [{"Name": "read"}]})
    early = await preview_of(api, "policy", policy["ID"])
    await api.told("PUT", "/v1/acl/token", {"Description": "ada", "Roles": [{"Name": "team"}]})
    path = f"/v1/acl/policy/{policy['ID']}?effect&shown="
    assert "ada" in await refusal(api, "DELETE", path + early["ID"])
    late = await preview_of(api, "policy", policy["ID"])
    assert late["Findings"] == ["these roles lose the policy: team", "these tokens lose the policy: ada"]
    await api.told("DELETE", path + late["ID"])


async def test_deleting_an_entry_lifts_only_the_denies_that_were_shown(api):
    await api.told("PUT", f"{EXACT}?source=*&destination=*", {"Action": "allow"})
    await api.told("PUT", f"{EXACT}?source=web&destination=orders", {"Action": "deny"})
    path = "/v1/config/service-intentions/orders?effect&shown="
    preview = await preview_of(api, "service-intentions", "orders")
    assert "removes the deny of web => orders" in preview["Findings"][0]
    assert "removes the deny" in await refusal(api, "DELETE", path + "none")
    await api.told("DELETE", path + preview["ID"])


async def test_a_flaw_of_one_intention_names_no_list_of_sources(api):
    permissions = [{"Action": action, "HTTP": {"PathPrefix": "/"}} for action in ("allow", "deny")]
    path = f"{EXACT}?source=web&destination=orders"
    status, *_, text = await api.call("PUT", path, {"Permissions": permissions}, MANAGEMENT)
    assert (status, "Permissions[1]" in str(text), "Sources" in str(text)) == (400, True, False)


async def test_a_deny_of_a_mistyped_name_says_so_before_and_after(api):
    pair = "source=wbe&destination=orders"
    preview = (await api.told("GET", f"/v1/mesh/intention-preview?{pair}&action=deny"))["Preview"]
    assert preview["Findings"] == ["no service wbe is registered (did you mean web?)"]
    await refusal(api, "PUT", f"{EXACT}?{pair}&effect&shown=none", {"Action": "deny"})
    written = await api.told("PUT", f"{EXACT}?{pair}&effect&shown={preview['ID']}", {"Action": "deny"})
    assert written["Effect"]["Remains"] == preview["Findings"]
    await api.told("PUT", f"{EXACT}?source=web&destination=orders&effect&shown=none", {"Action": "deny"})
