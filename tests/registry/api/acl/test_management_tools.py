"""What tools that manage ACLs send and expect. tests/interop/test_acl_tools.py runs the tools themselves."""

import json
import time

import pytest

from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.changes import intentions, router
from tests.support.identity.tokens import public_pem, token

CONFIG = {"JWTValidationPubkeys": [public_pem("p256")], "jwtsupportedalgs": ["ES256"], "boundIssuer": "idp"}
CONFIG |= {"BoundAudiences": ["*"]}
METHOD = {"Name": "corp", "Type": "jwt", "Config": CONFIG}
EXPIRING = METHOD | {"MaxTokenTTL": "1h"}
RULE = {"AuthMethod": "corp", "BindType": "service", "BindName": "orders"}
BODIES = {
    "policy": {"Name": "a"},
    "role": {"Name": "a"},
    "token": {},
    "auth-method": METHOD | {"Name": "a"},
    "binding-rule": RULE,
}


@pytest.fixture
async def api():
    async with guarded_registry() as running:
        assert (await running.told("PUT", "/v1/acl/auth-method", METHOD))["Config"] == CONFIG
        yield running


async def status(api, method, path, body=None):
    return (await api.call(method, f"/v1/acl/{path}", body, MANAGEMENT))[0]


def login(**claims):
    return {
        "AuthMethod": "corp",
        "BearerToken": token({"iat": int(time.time()), **claims}),
        "Meta": {"name": "eve"},
    }


@pytest.mark.parametrize("kind", ["policy", "role", "token"])
async def test_hash_follows_only_the_content(api, kind):
    old = await api.told("PUT", f"/v1/acl/{kind}", BODIES[kind])
    path = f"/v1/acl/{kind}/{old.get('ID') or old['AccessorID']}"
    assert (await api.told("PUT", path, old | {"Description": "new"}))["Hash"] != old["Hash"]
    await api.told("PUT", path, old)
    reader = await api.secret('acl = "read"')  # it gets no SecretID
    assert (await api.told("GET", path, None, reader))["Hash"] == old["Hash"]


@pytest.mark.parametrize("kind", BODIES)
async def test_stale_cas_index_returns_409(api, kind):
    old = await api.told("PUT", f"/v1/acl/{kind}", BODIES[kind])
    path = f"{kind}/{old.get('ID') or old.get('AccessorID') or old['Name']}?cas="
    new = await api.told("PUT", f"/v1/acl/{path}{old['ModifyIndex']}", old | {"Description": "new"})
    for method in "PUT", "DELETE":
        assert await status(api, method, f"{path}{old['ModifyIndex']}", old) == 409
    assert await status(api, "DELETE", f"{path}{new['ModifyIndex']}") == 200


async def test_issuer_and_datacenter_restrictions_accept_alternative_field_names(api):
    await api.told("PUT", "/v1/acl/binding-rule", RULE)
    assert [await status(api, "POST", "login", login(iss=it)) for it in ("idp", "other")] == [200, 403]
    assert (
        await status(api, "PUT", "auth-method/corp", EXPIRING | {"Config": CONFIG | {"BoundIssuer": ""}})
        == 400
    )
    body = {"Name": "a", "Datacenters": ["dc1"], "ValidDatacenters": ["dc2"]}
    assert (await api.told("PUT", "/v1/acl/policy", body))["Datacenters"] == ["dc2"]


async def test_read_modify_write_by_generated_client_loses_no_field(api):
    body = {"Name": "a", "Rules": 'key "a" { policy = "deny" }', "Datacenters": ["dc2"]}
    path = f"policy/{(await api.told('PUT', '/v1/acl/policy', body))['ID']}"
    (listed,) = (it for it in await api.told("GET", "/v1/acl/policies") if it["Name"] == "a")
    assert await status(api, "PUT", path, listed | {"ValidDatacenters": []}) == 400
    assert (await api.told("PUT", f"/v1/acl/{path}", listed)).items() >= body.items()
    assert await status(api, "PUT", "role", {"Name": "a", "Rules": []}) == 200
    template = {"TemplateName": "builtin/service", "TemplateVariables": {"name": "old"}}
    made = await api.told("PUT", "/v1/acl/token", {"TemplatedPolicies": [template]})
    read = await api.told("GET", f"/v1/acl/{(path := 'token/' + made['AccessorID'])}?expanded")
    assert await status(api, "PUT", path, read) == 200
    read["TemplatedPolicies"][0]["TemplateVariables"]["name"] = "new"
    assert await status(api, "PUT", path, read) == 400


@pytest.mark.parametrize("unset", [None, ""])
async def test_template_variable_may_be_unset_in_its_other_spelling(api, unset):
    template = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": unset, "name": "web"}}
    made = await api.told("PUT", "/v1/acl/token", {"TemplatedPolicies": [template]})
    assert made["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "web", "name": "web"}


async def test_login_token_records_verified_subject(api):
    rule = await api.told("PUT", "/v1/acl/binding-rule", RULE)
    ada, _ = [await api.told("POST", "/v1/acl/login", login(sub=it)) for it in ("ada", "bob")]
    await api.told("PUT", f"/v1/acl/token/{ada['AccessorID']}", ada | {"Login": {"Subject": "eve"}})
    (listed,) = await api.told("GET", "/v1/acl/tokens?subject=ada")
    assert listed["Login"] == {"Issuer": "idp", "Subject": "ada", "BindingRules": [rule["ID"]]}
    await api.told("PUT", "/v1/config", router(), ada["SecretID"])
    assert (await api.told("GET", "/v1/mesh/change/1"))["Actor"] == "ada at idp"


async def test_intention_sources_read_back_in_written_order(api):
    await api.told("PUT", "/v1/connect/intentions/exact?source=old&destination=orders", {"Action": "allow"})
    for names in ("old", "web", "jobs"), ("old", "jobs", "web"):
        await api.told("PUT", "/v1/config", intentions(**dict.fromkeys(names, "allow")))
        sources = (await api.told("GET", "/v1/config/service-intentions/orders"))["Sources"]
        assert [(it["Name"], "LegacyID" in it) for it in sources] == [(it, it == "old") for it in names]


async def warnings_of(api, path, body):
    status, headers, _ = await api.client.call("PUT", f"/v1/acl/{path}?token={MANAGEMENT}", body)
    assert status == 200
    return [it.partition("nobody: ")[2] or it for it in json.loads(headers.get("X-Weft-Warnings", "[]"))]


@pytest.mark.parametrize(
    ("selector", "unmapped"),
    [
        ("contractors not in list.groups", ""),
        ("contractors not in list.group", "list.group"),
        ("not (value.groups == contractors or eve in list.groups)", "value.groups"),
        ("list.group is empty", "list.group"),
        ("temporary not in value", "value.temporary"),
    ],
)
async def test_rule_on_an_unmapped_name_matches_nobody_and_is_named(api, selector, unmapped):
    config = CONFIG | {"BoundAudiences": ["weft"], "ListClaimMappings": {"groups": "groups"}}
    assert not await warnings_of(api, "auth-method/corp", EXPIRING | {"Config": config})
    expected = [f"it reads {unmapped}, but the method maps list.groups"] if unmapped else []
    assert await warnings_of(api, "binding-rule", RULE | {"Selector": selector}) == expected
    assert await warnings_of(api, "auth-method/corp", EXPIRING | {"Config": config}) == expected
    assert len(await api.told("GET", "/v1/mesh/ignored?logins")) == len(expected)
    assert await status(api, "POST", "login", login(aud="weft", groups=["staff"])) == (
        403 if unmapped else 200
    )


async def test_misspelt_claim_in_a_mapping_is_named_in_the_refusal(api):
    await warnings_of(
        api, "auth-method/corp", EXPIRING | {"Config": CONFIG | {"ListClaimMappings": {"grups": "groups"}}}
    )
    await warnings_of(api, "binding-rule", RULE | {"Selector": "staff in list.groups"})
    code, _, text = await api.client.call("POST", "/v1/acl/login", login(groups=["staff"]))
    assert code == 403 and text.endswith(b"it has no claim for list.groups")


@pytest.mark.parametrize(
    "binding",
    [
        {"BindName": "team-${value.team}"},
        {
            "BindType": "templated-policy",
            "BindName": "builtin/service",
            "BindVars": {"Name": "${value.team}"},
        },
    ],
)
async def test_update_that_unmaps_the_name_in_a_binding_names_the_rule(api, binding):
    config, expected = (
        CONFIG | {"BoundAudiences": ["weft"]},
        ["it reads value.team, but the method maps nothing"],
    )
    await warnings_of(
        api, "auth-method/corp", EXPIRING | {"Config": config | {"ClaimMappings": {"team": "team"}}}
    )
    assert not await warnings_of(api, "binding-rule", RULE | {"Selector": "value is not empty"} | binding)
    assert await status(api, "POST", "login", login(aud="weft", team="a")) == 200
    assert await warnings_of(api, "auth-method/corp", EXPIRING | {"Config": config}) == expected
    assert await status(api, "POST", "login", login(aud="weft", team="a")) == 403


async def test_write_and_doctor_warn_of_a_jwt_method_whose_tokens_never_expire(api):
    body = {"MaxTokenTTL": "0s", "Config": CONFIG | {"BoundAudiences": ["weft"]}}
    (warning,) = await warnings_of(api, "auth-method/corp", body)
    assert "never expires" in warning
    assert [it["Text"] for it in await api.told("GET", "/v1/mesh/ignored?logins")] == [warning]


@pytest.mark.parametrize(
    ("rule", "says"),
    [
        ({}, "has no selector"),
        ({"Selector": " "}, "has no selector"),
        ({"Selector": 'value.mail == "ada@example.com"'}, "may not have verified"),
        ({"Selector": "value.id == ada", "BindName": "${value.mail}"}, "may not have verified"),
        ({"Selector": 'value.mail == "ada@example.com" and value.verified == "true"'}, ""),
        ({"Selector": "value.id == ada"}, ""),
    ],
)
async def test_write_and_doctor_warn_of_a_rule_that_admits_strangers(api, rule, says):
    claims = {"sub": "id", "email": "mail", "email_verified": "verified"}
    config = CONFIG | {"BoundAudiences": ["weft"], "ClaimMappings": claims}
    assert not await warnings_of(api, "auth-method/corp", EXPIRING | {"Config": config})
    written = await warnings_of(api, "binding-rule", RULE | rule)
    listed = [it["Text"] for it in await api.told("GET", "/v1/mesh/ignored?logins")]
    for texts in written, listed:
        assert [says in it for it in texts] == ([True] if says else [])


async def test_login_settings_without_effect_are_refused_unless_stored(api, monkeypatch):
    method = METHOD | {"Config": CONFIG | {"ListClaimMappings": {"groups": "g", "roles": "g"}}}
    templated = {"BindType": "templated-policy", "BindName": "builtin/service"}
    rule = RULE | templated | {"BindVars": {"Name": "web", "Namespace": "team"}}
    assert await status(api, "PUT", "auth-method/corp", method) == 400
    assert (
        await status(api, "PUT", "auth-method/corp", METHOD | {"NamespaceRules": [{"BindNamespace": "a"}]})
        == 400
    )
    assert await status(api, "PUT", "binding-rule", rule) == 400
    with monkeypatch.context() as earlier_release:
        for check in "check_claim_names", "check_bind_vars":
            earlier_release.setattr(f"registry.api.acl.methods.{check}", lambda *_: None)
        method = await api.told("PUT", "/v1/acl/auth-method/corp", method)
        rule = await api.told("PUT", "/v1/acl/binding-rule", rule)
    assert await status(api, "PUT", "auth-method/corp", method | {"NamespaceRules": []}) == 200
    assert await status(api, "PUT", f"binding-rule/{rule['ID']}", rule) == 200


@pytest.mark.parametrize("field", ["Namespace", "Partition"])
async def test_another_tenant_is_refused_in_every_body(api, field):
    def writes(tenant):
        for kind, body in BODIES.items():
            yield f"/v1/acl/{kind}", body | {field: tenant}
        yield "/v1/txn", [{"KV": {"Verb": "set", "Key": "a", field: tenant}}]
        yield "/v1/session/create", {"NodeChecks": [], field: tenant}
        side = "SourceNS" if field == "Namespace" else "DestinationPartition"
        yield "/v1/connect/intentions/exact?source=a&destination=b", {"Action": "allow", side: tenant}

    for path, body in writes("team"):
        code, text = await api.call("PUT", path, body)
        assert (code, "would apply to the whole cluster" in text) == (400, True), path
    for path, body in writes("default"):
        await api.told("PUT", path, body)


async def test_export_keeps_a_jwt_requirement_without_sources(api):
    keys = {"Remote": {"URI": "https://idp.example/keys"}}
    await api.told(
        "PUT",
        "/v1/config",
        {"Kind": "jwt-provider", "Name": "idp", "Audiences": ["*"], "JSONWebKeySet": keys},
    )
    required = {"Providers": [{"Name": "idp"}]}
    await api.told("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "orders", "JWT": required})
    assert [it.get("JWT") for it in await api.told("GET", "/v1/mesh/entries")] == [None, required]
