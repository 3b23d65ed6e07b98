"""The one rule for writes: what is refused, what the id accepts, and what a repeat says."""

import json
import shlex

import pytest

from registry.catalog.tables.losses import CONFIRMED
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.real_processes.dev_mesh import in_thread
from tests.support.refusals import id_in
from weft_cli.client import enforcement
from weft_cli.program import run

RULES = """--rules 'operator = "write"'"""


@pytest.fixture
async def site(tmp_path):
    async with guarded_registry(tmp_path / "data") as site:
        yield site


@pytest.fixture
def weft(site, capsys, monkeypatch, tmp_path):
    async def typed(words, code=0, token=MANAGEMENT):
        options = "--http-addr", site.client.registry.http, "--token", token
        got = await in_thread(run, [*shlex.split(words), *options])
        said = "".join(capsys.readouterr())
        assert got == code, said
        return said

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(enforcement, "REQUIRED_WAIT_S", 0)
    return typed


def file_with(tmp_path, **actions):
    sources = [{"Name": name, "Action": action} for name, action in actions.items()]
    entry = {"Kind": "service-intentions", "Name": "orders", "Sources": sources}
    (tmp_path / "entry.json").write_text(json.dumps(entry))
    return "entry.json"


async def confirm_of(site, method, path, body=None):
    return (await site.told(method, f"{path}?effect", body))["Effect"]["Confirm"]


@pytest.mark.parametrize(
    ("create", "delete", "mistyped"),
    [
        ("intention create web orders", "intention delete web orders", "intention delete wbe orders"),
        (f"acl policy create ops {RULES}", "acl policy delete ops", "acl policy delete osp"),
        ("acl role create ops --service-identity web", "acl role delete ops", "acl role delete osp"),
        ("config write entry.json", "config delete service-intentions orders", "config delete egress egress"),
    ],
)
async def test_repeat_is_unchanged_and_an_unknown_name_fails(weft, tmp_path, create, delete, mistyped):
    file_with(tmp_path, web="allow")
    for command in create, delete:
        assert "unchanged" not in await weft(command)
        assert "unchanged" in await weft(command)
    await weft(mistyped, 1)


async def test_other_object_of_the_same_name_is_not_called_unchanged(weft):
    await weft(f"acl policy create ops {RULES}")
    await weft("""acl policy create ops --rules 'acl = "write"'""", 1)
    await weft("acl role create ops --policy ops")
    await weft("acl role create ops --service-identity web", 1)


async def test_deletion_of_a_token_or_join_token_can_be_repeated(weft, site):
    token = await site.token("")
    invited = await site.told("PUT", "/v1/join-token", {"Node": "vm1"})
    await site.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    assert "unchanged" in await weft(f"acl token delete {token['AccessorID']}")
    await weft(f"acl token delete {invited['ID']}", 1)
    await weft(f"join-token delete {invited['ID']}")
    assert "unchanged" in await weft(f"join-token delete {invited['ID']}")


async def test_token_that_deletes_itself_is_confirmed(weft, site):
    token = await site.token('acl = "write"')
    await weft(f"acl token delete {token['AccessorID']}", token=token["SecretID"])


@pytest.mark.parametrize("denied", ["web orders", "web *"])
@pytest.mark.parametrize("rerun", ["intention create web orders", "config write entry.json"])
async def test_script_that_runs_again_leaves_the_deny_of_an_incident(weft, tmp_path, denied, rerun):
    file_with(tmp_path, web="allow")

    async def incident():
        await weft("intention delete web orders")
        await weft(f"intention create --deny {denied}")

    await weft(rerun)
    await incident()
    refusal = await weft(rerun, 1)
    assert f"the deny of {denied.replace(' ', ' => ')}" in refusal
    await weft("intention check web orders", 2)
    await weft(f"{rerun} --accept {id_in(refusal)}")
    await weft("intention check web orders")
    await incident()
    await weft(f"{rerun} --accept {id_in(refusal)}", 1)


async def test_writer_may_edit_its_own_entry_but_an_old_file_lifts_nothing(weft, site, tmp_path):
    await weft(f"config write {file_with(tmp_path, web='deny')}")
    await weft(f"config write {file_with(tmp_path, web='allow')}")
    await weft(f"config write {file_with(tmp_path, web='deny')}")
    await weft(f"config write {file_with(tmp_path, web='allow')}", 1)
    other = (await site.token('service "orders" { policy = "read", intentions = "write" }'))["SecretID"]
    await weft(f"config write {file_with(tmp_path, job='allow')}", 1, token=other)
    await weft("config delete service-intentions orders", 1, token=other)
    index = (await site.told("GET", "/v1/config/service-intentions/orders"))["ModifyIndex"]
    await weft(f"config write entry.json --cas --modify-index {index}", token=other)


@pytest.mark.parametrize(
    "opens",
    ["intention create --replace * orders", "config write entry.json --cas --modify-index 0"],
)
async def test_deliberate_edit_lifts_no_deny_of_another_entry(weft, tmp_path, opens):
    file_with(tmp_path, **{"*": "allow"})
    await weft("intention create --deny bad *")
    refusal = await weft(opens, 1)
    assert "the deny of bad => *" in refusal
    await weft(f"{opens} --accept {id_in(refusal)}")


@pytest.mark.parametrize("others", [{}, {"job": "allow"}])
async def test_old_file_brings_back_no_caller_that_another_token_has_removed(weft, site, tmp_path, others):
    await site.told("PUT", "/v1/config", {"Kind": "default-intention", "Name": "*", "Action": "deny"})
    write = f"config write {file_with(tmp_path, web='allow', **others)}"
    other = (await site.token('service "orders" { policy = "read", intentions = "write" }'))["SecretID"]
    await weft(write)
    await weft("intention delete web orders")
    await weft(write)
    await weft("intention delete web orders", token=other)
    assert "this allows web → orders" in await weft(write, 1)


async def test_new_description_asks_for_the_confirmation_of_the_deny(site):
    path = "/v1/connect/intentions/exact?source=web&destination=orders&effect"
    for description in "", "incident", "incident":
        written = await site.told("PUT", path, {"Action": "deny", "Description": description})
        assert [query.partition("&")[0] for query in written["Effect"]["Confirm"]] == ["service=orders"]


async def test_removal_from_a_machines_list_repeats_but_a_mistyped_one_fails(weft):
    await weft("machine add n1 web pay")
    assert "lacks pya" in await weft("machine remove n1 web pya", 1)
    assert "unchanged" in await weft("machine remove n1 web")
    await weft("machine remove n1 pya", 1)


async def test_consuls_clients_overwrite_a_deny_as_before(weft, site, tmp_path):
    await weft("intention create --deny web orders")
    body = json.loads((tmp_path / file_with(tmp_path, web="allow")).read_text())
    assert await site.told("PUT", "/v1/config", body) is True


async def test_deny_replaces_an_allow_without_a_flag(weft):
    await weft("intention create web orders --description shop")
    assert "this denies web → orders" in await weft("intention create --deny web orders")
    assert "shop" in await weft("intention read web orders")


@pytest.mark.parametrize(
    ("rules", "is_loss"),
    [
        ('operator = "write"\nkeyring = "read"', False),
        ('operator = "write"\nmesh = "read"', True),  # operator:write gave mesh:write
        ('operator = "read"', True),
    ],
)
async def test_policy_update_names_only_the_tokens_that_lose_a_right(site, rules, is_loss):
    policy = await site.told("PUT", "/v1/acl/policy", {"Name": "ops", "Rules": 'operator = "write"'})
    holder = await site.told("PUT", "/v1/acl/token", {"Policies": [{"Name": "ops"}]})
    await site.told("PUT", "/v1/acl/token", {"Policies": [{"Name": "ops"}, {"Name": "global-management"}]})
    update = "PUT", f"/v1/acl/policy/{policy['ID']}", {"Name": "ops", "Rules": rules}
    for _ in "first", "repeat":
        queries = [query.partition("&as-of")[0] for query in await confirm_of(site, *update)]
        assert queries == ([f"tokens=&accessor={holder['AccessorID']}"] if is_loss else [])


async def test_policy_without_a_token_needs_no_confirmation(site):
    policy = await site.told("PUT", "/v1/acl/policy", {"Name": "ops", "Rules": 'operator = "write"'})
    assert await confirm_of(site, "DELETE", f"/v1/acl/policy/{policy['ID']}") == []


async def test_token_with_instances_goes_only_with_the_id_of_just_those(weft, site):
    token = await site.token('service_prefix "" { policy = "write" }')
    path = f"/v1/acl/token/{token['AccessorID']}"

    async def register(name):
        await site.told("PUT", "/v1/agent/service/register?credential", {"Name": name}, token["SecretID"])

    await register("web")
    first = id_in(await weft(f"acl token delete {token['AccessorID']}", 1))
    assert first == id_in((await site.call("DELETE", f"{path}?effect"))[-1]), "the API has the same rule"
    await register("pay")
    assert (await site.call("DELETE", f"{path}?effect&accept={first}"))[0] == 409
    second = id_in(await weft(f"acl token delete {token['AccessorID']} --accept {first}", 1))
    assert "this revokes the instance dc1/n1/pay" in await weft(
        f"acl token delete {token['AccessorID']} --accept {second}"
    )


async def test_confirmation_is_in_the_log_until_a_restore(weft, site):
    await weft("intention create --deny web orders")
    assert [row.name for row in site.client.registry.log.view()[CONFIRMED].values()] == ["orders"]
    await weft("snapshot save saved")
    await weft("snapshot restore saved")
    assert not len(site.client.registry.log.view()[CONFIRMED])


async def test_repeated_restore_asks_for_the_confirmations_again(weft, site):
    await weft("intention create --deny web orders")
    archive = (await site.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT))[2]
    await weft("intention create --replace web orders")
    for service in "orders", "%2A":
        answer = await site.client.call("PUT", "/v1/snapshot?effect", archive, X_Consul_Token=MANAGEMENT)
        assert json.loads(answer[2])["Effect"]["Confirm"][0].startswith(f"service={service}&")


async def test_repeated_deny_of_a_port_is_unchanged(weft):
    said = [await weft("intention create --deny --on-port admin web orders") for _ in range(2)]
    assert ["unchanged" in it for it in said] == [False, True]


async def test_policy_of_many_tokens_has_a_short_effect(weft, site):
    await weft(f"acl policy create ops {RULES}")
    for number in range(60):
        links = {"Policies": [{"Name": "ops"}], "ServiceIdentities": [{"ServiceName": f"s{number // 2}"}]}
        await site.told("PUT", "/v1/acl/token", links)
    said = await weft("""acl policy update ops --rules 'acl = "write"'""")
    assert "like 1 more with the same links" in said and "and 11 more" in said
    assert len(said.splitlines()) < 30
