"""A changed binding rule ends the logins that it excludes, and no others."""

import json
import time

import pytest

from registry.acl.limits import LOGIN_CLAIMS_BYTES_MAX
from registry.api.acl import login, methods
from registry.catalog import snapshot
from registry.catalog.tables.acl_tokens import TOKENS
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.oidc_registry import CLIENT_FIELDS, running_provider, running_site
from tests.support.identity.tokens import public_pem, token

pytestmark = pytest.mark.invariant("revocation")

METHOD = "/v1/acl/auth-method"
CONFIG = {
    "JWTValidationPubKeys": [public_pem("p256")],
    "JWTSupportedAlgs": ["ES256"],
    "BoundAudiences": ["*"],
    "ClaimMappings": {"sub": "name", "team": "team"},
    "ListClaimMappings": {"groups": "groups"},
}
PEOPLE = {
    "ada": {"team": "shop", "groups": ["ops"], "site": "rome"},
    "bob": {"team": "bank", "groups": ["temps"], "site": "rome"},
    "eve": {},
}


@pytest.fixture
async def api():
    async with guarded_registry() as running:
        await running.told("PUT", METHOD, {"Name": "corp", "Type": "jwt", "Config": CONFIG})
        for name in "admin", "ada":
            await running.told("PUT", "/v1/acl/role", {"Name": name})
        yield running


async def bind(api, **fields):
    rule = {"AuthMethod": "corp", "BindType": "role", "BindName": "admin", **fields}
    return await api.told("PUT", "/v1/acl/binding-rule", rule)


async def change(api, rule, **fields):
    return (await api.told("PUT", f"/v1/acl/binding-rule/{rule['ID']}?effect", rule | fields))["Effect"]


async def log_in(api, name, **claims):
    bearer = token({"iat": int(time.time()), "sub": name, **claims})
    return await api.told("POST", "/v1/acl/login", {"AuthMethod": "corp", "BearerToken": bearer})


async def log_all_in(api):
    return [await log_in(api, name, **claims) for name, claims in PEOPLE.items()]


async def working(api, tokens):
    """The subjects of the tokens that work, in one string."""
    names = []
    for row in tokens:
        if (await api.call("GET", "/v1/acl/token/self", None, row["SecretID"]))[0] == 200:
            names.append(row["Login"]["Subject"])
    return " ".join(names)


@pytest.mark.parametrize(
    ("fields", "left"),
    [
        ({"Selector": "ops in list.groups"}, "ada"),
        ({"Selector": "temps not in list.groups"}, "ada"),
        ({"Selector": "temps not in list.groups or list.groups is empty"}, "ada eve"),
        ({"Selector": 'value.team matches "^b"'}, "bob"),
        ({"Selector": "team not in value"}, "eve"),
        ({"Selector": "value.name != nobody"}, "ada bob eve"),
        ({"Selector": "temps not in list.typo"}, ""),
        ({"BindName": "ada"}, ""),
        ({"BindName": "${value.team}"}, ""),
        ({"BindType": "service"}, ""),
        ({"Description": "new"}, "ada bob eve"),
        ({}, "ada bob eve"),
    ],
)
async def test_changed_rule_ends_the_logins_to_which_it_no_longer_grants_the_same(api, fields, left):
    rule = await bind(api)
    tokens = await log_all_in(api)
    effect = await change(api, rule, **fields)
    assert await working(api, tokens) == left
    for row in tokens:
        has_ended = row["Login"]["Subject"] not in left
        assert (row["AccessorID"] in str(effect["Takes"])) == has_ended
        assert (row["AccessorID"] in str(effect["Confirm"])) == has_ended
    assert (await change(api, rule, **fields))["Confirm"] == effect["Confirm"]


async def test_consuls_client_gets_the_rule_and_ends_the_logins_too(api):
    rule = await bind(api)
    tokens = await log_all_in(api)
    narrow = rule | {"Selector": "value.name == ada"}
    answer = await api.told("PUT", f"/v1/acl/binding-rule/{rule['ID']}", narrow)
    assert answer | {"ModifyIndex": 0} == narrow | {"ModifyIndex": 0}
    assert await working(api, tokens) == "ada"


async def test_token_of_several_rules_ends_only_with_one_that_granted_it_something(api):
    await bind(api, BindType="service")
    of_ada = await bind(api, BindName="ada", Selector="value.name == ada")
    of_teams = await bind(api, Selector="team in value")
    tokens = await log_all_in(api)
    await change(api, of_teams, Selector="value.team == shop")
    assert await working(api, tokens) == "ada eve"
    await change(api, of_ada, BindName="admin")  # she has that role too, but must lose the other
    assert await working(api, tokens) == "eve"


async def test_logins_outlast_a_rule_that_follows_a_renamed_role_or_claim(api):
    rule = await bind(api, Selector="value.team is not empty")
    tokens = [await log_in(api, name, **PEOPLE[name]) for name in ("ada", "bob")]
    await api.told("PUT", f"/v1/acl/role/{tokens[0]['Roles'][0]['ID']}", {"Name": "root"})
    await change(api, rule, BindName="root")
    assert await working(api, tokens) == "ada bob"
    await api.told("PUT", f"{METHOD}/corp", {"Config": CONFIG | {"ClaimMappings": {"team": "unit"}}})
    await change(api, rule, BindName="root", Selector="value.unit == shop")
    assert await working(api, tokens) == "ada"


@pytest.mark.parametrize("selector", ["value.team == shop", "team not in value", "value.team == rome"])
async def test_login_ends_if_the_rule_reads_a_claim_that_was_not_mapped_then(api, selector):
    rule = await bind(api)
    tokens = await log_all_in(api)
    await api.told("PUT", f"{METHOD}/corp", {"Config": CONFIG | {"ClaimMappings": {"site": "team"}}})
    await change(api, rule, Selector=selector)
    assert await working(api, tokens) == ""


async def test_new_or_wider_rule_that_binds_a_deny_ends_the_logins_that_lack_it(api):
    await api.told("PUT", "/v1/acl/policy", {"Name": "no-keys", "Rules": 'key_prefix "" { policy = "deny" }'})
    await bind(api)
    tokens = [await log_in(api, name, groups=[name]) for name in PEOPLE]
    await bind(api, BindName="ada")
    rule = await bind(api, BindType="policy", BindName="no-keys", Selector="bob in list.groups")
    assert await working(api, tokens) == "ada eve"
    tokens.append(await log_in(api, "bob", groups=["bob"]))
    await change(api, rule, Selector="ada not in list.groups")
    assert await working(api, tokens) == "ada bob"


async def test_edited_and_cloned_tokens_are_judged_like_their_login(api):
    rule = await bind(api)
    tokens = []
    for row in await log_all_in(api):
        path = f"/v1/acl/token/{row['AccessorID']}"
        tokens += (
            await api.told("PUT", path, row | {"Description": "new"}),
            await api.told("PUT", f"{path}/clone"),
        )
    await change(api, rule, Selector="ops in list.groups")
    assert await working(api, tokens) == "ada ada"


async def test_logins_end_in_several_commands_and_also_those_that_came_meanwhile(api, monkeypatch):
    rule = await bind(api)
    tokens = await log_all_in(api)
    store = methods.store

    async def store_after_logins(*arguments):
        tokens.extend(await log_all_in(api))
        await store(*arguments)

    monkeypatch.setattr(methods, "store", store_after_logins)
    monkeypatch.setattr(methods, "LOGINS_PER_COMMAND_MAX", 1)
    (query,) = (await change(api, rule, Selector="value.name == ada"))["Confirm"]
    assert await working(api, tokens) == "ada ada"
    assert query.count("accessor=") == 4


async def test_claims_are_bounded_and_appear_in_no_answer_or_snapshot(api):
    rule = await bind(api)
    few = await log_in(api, "ada", team="skunkworks", groups=["ops"])
    many = await log_in(api, "bob", team="skunkworks", groups=["ops", *(f"{at:040}" for at in range(1000))])
    state = api.client.registry.log.view()
    assert all(len(row.sealed_claims) < LOGIN_CLAIMS_BYTES_MAX for row in state[TOKENS].values())
    assert "skunkworks" not in json.dumps([few, await api.told("GET", "/v1/acl/tokens")])
    assert b"skunkworks" not in b"".join(snapshot.encode(state))
    assert list(snapshot.decode(list(snapshot.encode(state)))[TOKENS].values()) == list(
        state[TOKENS].values()
    )

    await change(api, rule, Selector="value.team == skunkworks")
    assert await working(api, [few, many]) == "ada bob"
    await change(api, rule, Selector="ops in list.groups")
    assert await working(api, [few, many]) == "ada"


async def test_login_of_an_earlier_release_stays_and_is_named_by_the_write_and_by_doctor(api, monkeypatch):
    async def doctor():
        return str(await api.told("GET", "/v1/mesh/ignored?logins"))

    rule = await bind(api)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(login, "is_upgraded", lambda _: False)
        old = await log_in(api, "bob")
    await change(api, rule, Description="for all")
    assert old["AccessorID"] not in await doctor()

    narrow = rule | {"Selector": "value.name == ada"}
    path = f"/v1/acl/binding-rule/{rule['ID']}"
    _, headers, _ = await api.client.call("PUT", path, narrow, X_Consul_Token=MANAGEMENT)
    assert old["AccessorID"] in headers["X-Weft-Warnings"] and old["AccessorID"] in await doctor()
    assert await working(api, [old]) == "bob"


async def test_browsers_session_ends_with_its_login(tmp_path):
    async with running_provider(tmp_path) as provider, running_site(provider) as site:
        await site.set_up()
        proof = CLIENT_FIELDS | provider.authorize(await site.auth_url())
        _, headers, body = await site.client.call("POST", "/v1/ui-session", proof)
        session = {
            "X_Weft_Session": json.loads(body)["Key"],
            "Cookie": headers["Set-Cookie"].partition(";")[0],
        }
        rule = await site.told("GET", f"/v1/acl/binding-rule/{site.rule}")
        for selector, status in ("list.groups is not empty", 200), ("others in list.groups", 401):
            await change(site, rule, Selector=selector)
            assert (await site.client.call("GET", "/v1/ui-session", **session))[0] == status
