"""`weft acl ... update` changes what it is given, and keeps even what no flag can set."""

import json
import shlex
import time
import uuid

import pytest

from tests.support.identity import mock_oidc
from tests.support.identity.tokens import encode_jwt
from tests.weft_cli.commands.auth_method import KEY, MANAGEMENT, METHOD, guarded
from weft.api_client.client import ApiClient
from weft_cli.program import run

__all__ = ["guarded"]

GRANTS = {
    "Policies": [{"Name": "keys"}],
    "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
    "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}],
    "TemplatedPolicies": [{"TemplateName": "builtin/service", "TemplateVariables": {"Name": "db"}}],
}
BODIES = {
    "token": GRANTS | {"Roles": [{"Name": "ops"}], "ExpirationTTL": "1h", "Local": True},
    "role": GRANTS | {"Name": ""},
    "policy": {"Name": "", "Rules": 'operator = "read"', "Datacenters": ["dc1"]},
    "auth-method": METHOD | {"DisplayName": "Corp"},
    "binding-rule": {
        "AuthMethod": "corp",
        "BindType": "role",
        "BindName": "a",
        "Selector": "value.name == a",
    },
}


@pytest.fixture
def acl(guarded, capsys):
    def call(line, code=0):
        assert run(["acl", *shlex.split(line), "--http-addr", guarded.http, "--token", MANAGEMENT]) == code
        told = capsys.readouterr()
        return told.err if code else told.out

    return call


@pytest.fixture
def made(guarded):
    def make(kind):
        body = BODIES[kind] | {"Description": "old"}
        if "Name" in body:
            body["Name"] = uuid.uuid4().hex
        row = guarded.ok("PUT", f"/v1/acl/{kind}?token={MANAGEMENT}", body)
        return row.get("Name") or row.get("AccessorID") or row["ID"]

    return make


@pytest.mark.parametrize(
    ("kind", "flags", "changes"),
    [
        *((kind, "--description ''", {"Description": ""}) for kind in BODIES),
        ("token", "--role ''", {"Roles": []}),
        ("role", "--name other", {"Name": "other"}),
        ("role", "--service-identity a", {"ServiceIdentities": [{"ServiceName": "a"}]}),
        ("policy", """--rules 'mesh = "read"' --name other""", {"Rules": 'mesh = "read"', "Name": "other"}),
        ("auth-method", "--max-token-ttl 2h", {"MaxTokenTTL": "2h0m0s"}),
        ("binding-rule", "--bind-type policy --bind-name b", {"BindType": "policy", "BindName": "b"}),
    ],
)
def test_update_changes_only_specified_fields(acl, made, kind, flags, changes):
    name = made(kind)
    old = json.loads(acl(f"{kind} read {name} --format json"))
    acl(f"{kind} update {name} {flags}")
    new = json.loads(acl(f"{kind} read {changes.get('Name', name)} --format json"))
    ignored = {"Hash": "", "ModifyIndex": 0}
    assert new | ignored == old | changes | ignored


@pytest.mark.parametrize("kind", ["token", "role"])
def test_policies_are_appended_or_replaced(acl, made, kind):
    update = f"{kind} update {made(kind)} --format json"
    for flags, names in (
        ("--append-policy global-management --append-policy keys", ["keys", "global-management"]),
        ("--policy keys", ["keys"]),
    ):
        assert [it["Name"] for it in json.loads(acl(f"{update} {flags}"))["Policies"]] == names


def test_oidc_method_is_created_and_updated_without_showing_its_secret(acl, tmp_path):
    path = tmp_path / "sso.json"
    path.write_text(json.dumps(mock_oidc.CONFIG))
    shown = [
        acl(f"auth-method create sso --type oidc --config {path} --display-name A --format json"),
        acl("auth-method update sso --display-name B"),
        acl("auth-method read sso --format json"),
    ]
    acl("auth-method delete sso")
    assert [json.loads(it)["DisplayName"] for it in shown[::2]] == ["A", "B"]
    assert all("<hidden>" in it and mock_oidc.SECRET not in it for it in shown)


@pytest.mark.parametrize(
    ("kind", "config", "other"),
    [
        ("oidc", mock_oidc.CONFIG, {"OIDCClientSecret": "another"}),
        ("jwt", METHOD["Config"], {"BoundIssuer": "another"}),
    ],
)
def test_repeated_creation_of_a_method_is_unchanged_unless_it_differs(acl, tmp_path, kind, config, other):
    path = tmp_path / "twice.json"
    path.write_text(json.dumps(config))
    create = f"auth-method create twice --type {kind} --config {path}"
    assert "unchanged" not in acl(create)
    stored = acl("auth-method read twice --format json")
    assert "unchanged" in acl(create).splitlines()
    assert "already exists" in acl(f"{create} --max-token-ttl 1h", code=1)
    path.write_text(json.dumps(config | other))
    assert "already exists" in acl(create, code=1)
    assert acl("auth-method read twice --format json") == stored
    acl("auth-method delete twice")


@pytest.mark.parametrize(
    ("command", "ttl"),
    [
        ("acl auth-method create timed --config", "8h0m0s"),
        ("acl auth-method create timed --max-token-ttl 0 --config", "0s"),
        ("consul acl auth-method create -name timed -config", "0s"),
        ("consul acl auth-method create -name timed -max-token-ttl 1h -config", "1h0m0s"),
    ],
)
def test_new_method_has_a_lifetime_unless_spelt_as_for_consul(acl, guarded, tmp_path, capsys, command, ttl):
    path = tmp_path / "timed.json"
    path.write_text(json.dumps(METHOD["Config"]))
    assert run([*command.split(), str(path), "--http-addr", guarded.http, "--token", MANAGEMENT]) == 0
    capsys.readouterr()
    shown = acl("auth-method read timed --format json")
    acl("auth-method delete timed")
    assert json.loads(shown)["MaxTokenTTL"] == ttl


def test_an_update_prints_no_secret(acl, made):
    token = json.loads(acl(f"token read {made('token')} --format json"))
    for form in ("text", "json"):
        assert token["SecretID"] not in acl(f"token update {token['AccessorID']} --role '' --format {form}")


@pytest.mark.parametrize("kind", ["role", "policy"])
def test_rename_prints_command_to_fix_binding_rule(acl, made, guarded, capsys, kind):
    name, rule = made(kind), made("binding-rule")
    acl(f"binding-rule update {rule} --bind-type {kind} --bind-name {name}")
    where = "--http-addr", guarded.http, "--token", MANAGEMENT
    assert run(["acl", kind, "update", name, "--name", "renamed", *where]) == 0
    (warning,) = (it for it in capsys.readouterr().err.splitlines() if rule in it)
    acl(warning.partition("run: weft acl ")[2])
    assert json.loads(acl(f"binding-rule read {rule} --format json"))["BindName"] == "renamed"


def test_policy_can_be_attached_to_anonymous_token(acl):
    assert "keys" in acl("token update 00000000-0000-0000-0000-000000000002 --append-policy keys")


@pytest.mark.parametrize("kind", BODIES)
def test_update_requires_option_and_existing_object(acl, kind):
    assert "at least one option" in acl(f"{kind} update x", code=2)
    assert "not found" in acl(f"{kind} update {uuid.uuid4()} --description new", code=1)


def test_repeated_service_identity_keeps_its_datacenters(acl, made):
    said = acl(f"role update {made('role')} --service-identity web --service-identity db")
    assert "service:web in dc1," in said and "service:db," in said


def test_empty_rules_file_is_rejected_and_policy_id_works_as_name(acl, made):
    row = json.loads(acl(f"policy read {made('policy')} --format json"))
    assert "is empty" in acl(f"policy update {row['ID']} --rules-file /dev/null", code=2)
    assert row["Rules"] in acl(f"policy read {row['ID']}")


def test_templated_policy_binding_rule_can_change_bind_type(acl, guarded):
    templated = {"BindType": "templated-policy", "BindName": "builtin/service", "BindVars": {"Name": "a"}}
    row = guarded.ok("PUT", f"/v1/acl/binding-rule?token={MANAGEMENT}", BODIES["binding-rule"] | templated)
    assert "templated" not in acl(f"binding-rule update {row['ID']} --bind-type role --bind-name r")


def test_rule_needs_a_selector_or_any_unless_spelt_as_for_consul(acl, made, guarded, capsys):
    create = "binding-rule create --method corp --bind-type role --bind-name nobody"
    update = f"binding-rule update {made('binding-rule')}"
    for line in create, f"{create} --selector ' '", f"{update} --selector ''":
        assert "--selector any" in acl(line, code=2)
    for line in create, update:
        assert json.loads(acl(f"{line} --selector any --format json"))["Selector"] == ""
    assert "unchanged" in acl(f"{create} --selector any")
    for flags in [], ["-selector", ""]:
        where = "-http-addr", guarded.http, "-token", MANAGEMENT
        assert run(["consul", "acl", *create.split(), *flags, *where]) == 0
        assert "unchanged" in capsys.readouterr().out


def test_check_upgrade_fails_without_read_permission(guarded, capsys):
    assert run(["config", "check-upgrade", "--http-addr", guarded.http]) == 1
    assert "cannot check everything, because no token" in capsys.readouterr().out


@pytest.mark.parametrize("kind", ["role", "policy"])
def test_delete_warns_about_binding_rules_that_reference_object(acl, made, guarded, capsys, kind):
    name = made(kind)
    rules = {made("binding-rule"): it for it in (name, name[:16] + "${value.name}", "other-${value.name}")}
    for rule, bound in rules.items():
        acl(f"binding-rule update {rule} --bind-type {kind} --bind-name {bound}")
    assert run(["acl", kind, "delete", name, "--http-addr", guarded.http, "--token", MANAGEMENT]) == 0
    remedies = {it.partition("weft acl binding-rule ")[2] for it in capsys.readouterr().err.splitlines()}
    literal, variable, _ = rules
    assert {it for it in remedies if it.split()[1] in rules} == {f"delete {literal}", f"read {variable}"}


def test_tokens_are_deleted_by_subject_and_issuer(acl, guarded):
    for issuer in "one", "one", "two":
        bearer = encode_jwt({"iss": issuer, "sub": "ops", "iat": int(time.time())}, KEY, "ES256")
        guarded.ok("POST", "/v1/acl/login", {"AuthMethod": "corp", "BearerToken": bearer})
    assert "needs a name" in acl("token delete --subject ''", 2)
    assert "no token has the subject" in acl("token delete --subject osp", 1)
    assert "'one', 'two'" in acl("token delete --subject ops", 2)
    assert acl("token delete --subject ops --issuer one").count("Deleted") == 2
    assert [acl("token list --subject ops").count(f"ops at {it}") for it in ("one", "two")] == [0, 1]


def test_create_and_doctor_warn_of_endless_tokens_and_unmapped_name(guarded, tmp_path, capsys):
    def said(*words):
        run([*words, "--http-addr", guarded.http, "--token", MANAGEMENT])
        return "".join(capsys.readouterr())

    config = tmp_path / "open.json"
    config.write_text(json.dumps(METHOD["Config"]))
    method = "open", "--config", str(config), "--max-token-ttl=0"
    assert "never expires" in said("acl", "auth-method", "create", *method)
    rule = "--method=open", "--bind-type=role", "--bind-name=ops", "--selector=temp not in list.group"
    assert "matches nobody: it reads list.group" in said("acl", "binding-rule", "create", *rule)
    for kind, name, warns in (
        ("role", "opz", True),
        ("policy", "ops", True),
        ("policy", "keys", False),
        ("role", "${value.name}", False),
    ):
        binding = f"--bind-type={kind}", f"--bind-name={name}", "--selector=value.name == ada"
        shown = said("acl", "binding-rule", "create", "--method=open", *binding)
        assert (f"grants nothing: the {kind} {name!r} does not exist" in shown) == warns
    notes = [it for it in said("doctor").splitlines() if "auth-method/open: " in it]
    said("acl", "auth-method", "delete", "open")
    assert len(notes) == 3 and "never expires" in notes[0] and "list.group" in notes[1]
    assert "grants nothing" in notes[2] and "(more such rules: 1)" in notes[2]


@pytest.mark.parametrize("kind", BODIES)
def test_update_that_loses_a_race_changes_nothing(acl, made, monkeypatch, kind):
    which = made(kind)
    call = ApiClient.call

    def write_after_another(api, method, *arguments, **options):
        if method == "PUT":
            monkeypatch.setattr(ApiClient, "call", call)
            acl(f"{kind} update {which} --description first")
        return call(api, method, *arguments, **options)

    monkeypatch.setattr(ApiClient, "call", write_after_another)
    assert "meanwhile" in acl(f"{kind} update {which} --description second", code=1)
    assert json.loads(acl(f"{kind} read {which} --format json"))["Description"] == "first"
