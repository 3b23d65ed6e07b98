"""A JWT is for one audience, and a login's token has an end."""

import time

import pytest

from registry.catalog.old_logs import Since
from tests.support.control_plane.acl_registry import guarded_registry
from tests.support.identity.tokens import public_pem, token

METHODS = "/v1/acl/auth-method"
KEYS = {
    "JWTValidationPubKeys": [public_pem("p256")],
    "JWTSupportedAlgs": ["ES256"],
    "ListClaimMappings": {"groups": "groups"},
}
PROVIDER = {
    "Kind": "jwt-provider",
    "Name": "idp",
    "JSONWebKeySet": {"Remote": {"URI": "https://a.example/k"}},
}


def method(**config):
    return {"Name": "corp", "Type": "jwt", "Config": KEYS | config}


@pytest.fixture
async def api():
    async with guarded_registry() as running:
        yield running


@pytest.fixture
async def corp(api):
    await api.told("PUT", METHODS, method(BoundAudiences=["weft"]))
    return api


def login_body(**claims):
    return {"AuthMethod": "corp", "BearerToken": token({"iat": int(time.time()), "aud": "weft", **claims})}


async def log_in(api, **claims):
    return await api.told("POST", "/v1/acl/login", login_body(**claims))


async def bind(api, selector="", kind="service", name="web"):
    rule = {"AuthMethod": "corp", "BindType": kind, "BindName": name, "Selector": selector}
    return "/v1/acl/binding-rule/" + (await api.told("PUT", "/v1/acl/binding-rule", rule))["ID"]


async def works(api, row):
    return (await api.call("GET", "/v1/acl/token/self", None, row["SecretID"]))[0] == 200


async def doctor(api):
    return " ".join(row["Text"] for row in await api.told("GET", "/v1/mesh/ignored?logins"))


def write_as_0_5_0(patch, api):
    writer = api.client.registry._writer
    propose = writer.propose_stamped

    async def propose_old(command):
        command.version = Since.TOKENS_END_WITH_RULES - 1
        return await propose(command)

    patch.setattr(writer, "propose_stamped", propose_old)


@pytest.mark.parametrize("audiences", [None, [], ["weft", "*"]])
async def test_new_method_or_provider_must_name_its_audiences_or_any(api, audiences):
    provider = PROVIDER | {"Audiences": audiences}
    for path, body in (METHODS, method(BoundAudiences=audiences)), ("/v1/config", provider):
        status, text = await api.call("PUT", path, body)
        assert status == 400
        assert "Audiences: " in text and '"*"' in text


@pytest.mark.parametrize(("audiences", "status"), [(["weft"], 403), (["*"], 200)])
async def test_only_a_method_that_asks_for_any_audience_takes_a_foreign_jwt(api, audiences, status):
    assert (await api.told("PUT", METHODS, method(BoundAudiences=audiences)))["Config"][
        "BoundAudiences"
    ] == audiences
    await bind(api)
    for audience in "planner", None:
        assert (await api.call("POST", "/v1/acl/login", login_body(aud=audience)))[0] == status


async def test_stored_rows_without_audiences_stay_writable_and_are_named_until_they_have_some(
    api, monkeypatch
):
    with monkeypatch.context() as earlier_release:
        for module in "identity.login_fields", "changes.ignored":
            earlier_release.setattr(f"registry.{module}.audience_fault", lambda _: "")
        await api.told("PUT", METHODS, method())
        await api.told("PUT", "/v1/config", PROVIDER)
    await bind(api)
    assert await log_in(api, aud="planner")
    assert (await api.told("PUT", f"{METHODS}/corp", method(BoundIssuer="idp")))["MaxTokenTTL"] == "0s"
    await api.told("PUT", "/v1/config", PROVIDER | {"Issuer": "idp"})
    assert (await doctor(api)).count("Audiences: is missing") == 2
    nobody = (await api.told("PUT", "/v1/acl/token", {}))["SecretID"]
    assert "BoundAudiences" not in str(await api.told("GET", "/v1/mesh/ignored?logins", None, nobody))

    await api.told("PUT", f"{METHODS}/corp", method(BoundAudiences=["weft"]))
    await api.told("PUT", "/v1/config", PROVIDER | {"Audiences": ["orders"]})
    assert "Audiences" not in await doctor(api)
    assert (await api.call("PUT", f"{METHODS}/corp", method()))[0] == 400
    assert (await api.call("PUT", "/v1/config", PROVIDER))[0] == 400


async def test_jwt_method_without_a_lifetime_keeps_consuls_meaning(corp):
    await bind(corp)
    assert "ExpirationTime" not in await log_in(corp)


@pytest.mark.invariant("revocation")
async def test_token_ends_with_any_rule_that_granted_it_something(corp):
    await bind(corp)
    of_ops = await bind(corp, "ops in list.groups", name="db")
    dangling = await bind(corp, kind="role", name="gone")
    ada = await log_in(corp, groups=["ops"])
    bob = await log_in(corp)
    later = await bind(corp)
    for rule, expected in (later, [True, True]), (dangling, [True, True]), (of_ops, [False, True]):
        await corp.told("DELETE", rule)
        assert [await works(corp, row) for row in (ada, bob)] == expected


@pytest.mark.invariant("revocation")
async def test_doctor_names_a_token_whose_rule_an_earlier_release_has_deleted(corp, monkeypatch):
    rule = await bind(corp)
    ada = await log_in(corp)
    assert "outlived" not in await doctor(corp)
    write_as_0_5_0(monkeypatch, corp)
    await corp.told("DELETE", rule)
    assert await works(corp, ada)
    assert f"token {ada['AccessorID']} has outlived its binding rule" in await doctor(corp)


async def test_missing_claim_does_not_escape_a_rule_that_binds_a_deny(corp):
    await corp.told(
        "PUT", "/v1/acl/policy", {"Name": "no-keys", "Rules": 'key_prefix "" { policy = "deny" }'}
    )
    await corp.told("PUT", "/v1/acl/policy", {"Name": "keys", "Rules": 'key_prefix "" { policy = "read" }'})
    await bind(corp)
    await bind(corp, "temps not in list.groups", "policy", "keys")
    assert (await log_in(corp))["Policies"] == []
    await bind(corp, "staff not in list.groups", "policy", "no-keys")
    assert len((await log_in(corp, groups=[]))["Policies"]) == 2
    status, text = await corp.call("POST", "/v1/acl/login", login_body())
    assert status == 403 and "no claim for list.groups" in text
