"""A machine's list on the command line, and the commands that need no token for a service on it."""

import json
import os

import pytest

from tests.support.processes import free_port
from tests.support.real_processes.dev import running_dev
from tests.weft_cli.commands.auth_method import MANAGEMENT
from tests.weft_cli.commands.test_enable import files_of, machine, units
from tests.weft_cli.fake_api import ENFORCED
from weft.api_client import local_secret as finder
from weft.api_client import login_store
from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem, Unavailable
from weft.kernel.files import write_private
from weft.protocol.machines import KEY_FILE, local_secret
from weft_cli.commands import enable, unit_secrets
from weft_cli.program import run
from weft_cli.units import systemd
from weft_instance.supervisor import updates

__all__ = ["machine", "units"]

AS_OPERATOR = ("--token", MANAGEMENT)


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    folder = tmp_path_factory.mktemp("machine")
    write_private(folder / "token", MANAGEMENT.encode())
    flags = "--acl", "--management-token-file", str(folder / "token"), "--node-name", "n1"
    with running_dev(*flags, data_dir=folder / "data") as found:
        yield found


@pytest.fixture
def operator(dev, machine, tmp_path, monkeypatch):
    """Commands go to a machine whose list has only `web`. The shell has no token."""
    monkeypatch.setenv("WEFT_HTTP_ADDR", dev.http)
    monkeypatch.setenv(login_store.VARIABLE, str(tmp_path / "login.json"))
    monkeypatch.setattr(finder, "USERS", machine / "weft/users")
    api = ApiClient(dev.http, MANAGEMENT)
    for service_id in api.get("/v1/agent/services"):
        if not service_id.endswith("-sidecar-proxy"):
            api.call("PUT", f"/v1/agent/service/deregister/{service_id}")
    others = [entry for entry in api.get("/v1/operator/machines")[0]["Services"] if entry != "web"]
    api.call("PUT", "/v1/operator/machine/n1", {}, {"Add": ["web"], "Remove": others})
    return api


def secret_of(api, entry):
    return finder.find(api, entry).secret


def token_for(api, service, **fields):
    body = {"ServiceIdentities": [{"ServiceName": service}], **fields}
    return api.call("PUT", "/v1/acl/token", {}, body)["SecretID"]


def test_list_changes_and_a_repeat_is_unchanged(operator, capsys):
    add = ["machine", "add", "n1", "db", "--gateway=mesh", "--gateway=api=edge", *AS_OPERATOR]
    listed = "api-gateway/edge, db, mesh-gateway/mesh-gateway, web"
    assert run(add) == run(add) == 0
    assert capsys.readouterr().out == f"n1 may run: {listed}\n" * 2 + "unchanged\n"
    assert run(["machine", "list", *AS_OPERATOR]) == 0
    assert capsys.readouterr().out.splitlines()[1].split(maxsplit=2) == ["n1", "server", listed]
    assert run(["services", "register", "--name=db", "--id=one"]) == 0
    capsys.readouterr()
    for revoked in (["dc1/n1/one"], []):
        assert run(["machine", "remove", "n1", "db", "api-gateway/edge", "--format=json", *AS_OPERATOR]) == 0
        said = json.loads(capsys.readouterr().out)
        assert (said["Changed"], said["Revoked"]) == (bool(revoked), revoked)
        assert said["Services"] == ["mesh-gateway/mesh-gateway", "web"]


def test_machine_is_found_by_its_host_name(operator, capsys):
    assert (
        run(["machine", "add", "N1.", "db", *AS_OPERATOR])
        == run(["machine", "list", "N1.", *AS_OPERATOR])
        == 0
    )
    changed, _, row = capsys.readouterr().out.splitlines()
    assert (changed, row.split()[0]) == ("n1 may run: db, web", "n1")


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["add", "n1"], 2),
        (["add", "n1", "a/b"], 2),
        (["add", "n1", "--gateway=north"], 2),
        (["add", "n1", "--gateway=mesh="], 2),
        (["token", "web", "--gateway=mesh"], 2),
        (["token", "web", "--user=root", "--out=x"], 2),
        (["add", "n9", "web"], 1),
        (["list", "n9"], 1),
        (["token", "db"], 1),
    ],
    ids=str,
)
def test_mistake_is_refused_in_one_line(operator, capsys, words, code):
    assert run(["machine", *words, *AS_OPERATOR]) == code
    said = capsys.readouterr()
    assert (said.out, len(said.err.splitlines())) == ("", 1)


def test_removal_fails_until_it_is_confirmed(fake, monkeypatch):
    monkeypatch.setattr("weft_cli.client.enforcement.REQUIRED_WAIT_S", 0.0)
    fake.answers({"Node": "n1", "Services": [], "Changed": False, "Revoked": [], "WorkingTokens": []})
    fake.answers({"Unconfirmed": [], "HasHidden": True, "Peers": []}, "/v1/mesh/enforcement")
    assert run(["machine", "remove", "n1", "web"]) == 6


def test_removal_fails_if_an_instance_has_a_token_of_its_own(fake, capsys):
    change = {
        "Node": "n1",
        "Services": [],
        "Changed": True,
        "Revoked": ["dc1/n1/web"],
        "WorkingTokens": ["t1"],
    }
    fake.answers(change)
    fake.answers(ENFORCED, "/v1/mesh/enforcement")
    assert run(["machine", "remove", "n1", "web"]) == 1
    assert "weft acl token delete --revoke-credentials t1" in capsys.readouterr().err


def test_join_token_shows_its_services_and_names_the_shorter_way(operator, capsys):
    create = ["join-token", "create", "--service=db", "--gateway=egress=out", *AS_OPERATOR]
    assert run([*create, "--node=n2"]) == run(["join-token", "list", *AS_OPERATOR]) == 0
    said = capsys.readouterr()
    assert "db, terminating-gateway/out" in said.out and "weft machine add" not in said.err
    assert run([*create, "--server"]) == 2


def test_join_token_for_a_joined_node_points_to_machine_add(fake, capsys):
    token = {"ID": "1", "Token": "t", "Node": "vm1", "Services": ["db"]}
    fake.answers(token, "/v1/join-token")
    fake.answers([{"Node": "vm1"}])
    assert run(["join-token", "create", "--node=VM1", "--service=db", "--format=json"]) == 0
    assert "weft machine add vm1 db\n" in capsys.readouterr().err


def test_join_token_is_withdrawn_if_the_servers_drop_its_services(fake, capsys):
    fake.answers({"ID": "1", "Token": "t"})
    assert run(["join-token", "create", "--node=vm1", "--service=db"]) == 1
    assert (fake.asked[-1], capsys.readouterr().out) == ("DELETE /v1/join-token/1", "")


def test_commands_find_the_service_of_any_instance_id(operator, tmp_path, capsys):
    credential = f"--credential={tmp_path}/credential"
    for words in (
        ["services", "register", "--name=web", "--id=one", "--port=9001", "--sidecar", credential],
        ["maint", "--enable", "--service=one"],
        ["maint", "--disable", "--service=one"],
        ["services", "deregister", "one"],
        ["services", "register", "--name=web", "--id=two"],
        ["drain", "two", "--drain-timeout=0s"],
    ):
        assert run(words) == 0, capsys.readouterr().err
    assert operator.get("/v1/agent/services") == {}


def test_each_definition_of_a_file_goes_with_its_own_secret(operator, tmp_path):
    assert run(["machine", "add", "n1", "--gateway=ingress=edge", *AS_OPERATOR]) == 0
    document = {
        "services": [{"name": "web", "id": "one"}, {"name": "edge", "kind": "ingress-gateway"}],
        "checks": [{"name": "alive", "service_id": "one", "ttl": "1h"}],
    }
    (tmp_path / "web.json").write_text(json.dumps(document))
    assert run(["services", "register", str(tmp_path / "web.json")]) == 0
    assert operator.get("/v1/agent/services").keys() == {"one", "edge"}


def test_agent_names_its_instances_only_to_a_local_secret(operator):
    assert run(["services", "register", "--name=web", "--id=one"]) == 0
    shown = [
        operator.with_token(secret).get(finder.ROUTE) for secret in (secret_of(operator, "web"), "anonymous")
    ]
    assert [answer.get("Instances") for answer in shown] == [{"one": "web"}, None]


def test_unlisted_service_is_refused_with_the_remedy(operator, capsys):
    assert run(["services", "register", "--name=db", *AS_OPERATOR]) == 0
    for words in (["services", "register", "--name=db"], ["drain", "db"], ["enable", "db"]):
        assert run(words) == 1
        (line,) = capsys.readouterr().err.splitlines()
        assert "`weft machine add n1 db`" in line


def test_unlisted_service_keeps_the_agents_default_token(operator):
    operator.call("PUT", "/v1/agent/token/default", {}, {"Token": token_for(operator, "db")})
    try:
        assert run(["services", "register", "--name=db"]) == 0
    finally:
        operator.call("PUT", "/v1/agent/token/default", {}, {"Token": ""})


def test_given_token_goes_before_the_local_secret_and_a_login_after_it(operator):
    of_db = token_for(operator, "db")
    assert run(["services", "register", "--name=web", "--token", of_db]) == 1
    login_store.save_token(operator.registry, of_db)
    assert run(["services", "register", "--name=web"]) == run(["services", "register", "--name=db"]) == 0


def test_other_user_has_only_the_secrets_that_root_gave(operator, monkeypatch, capsys):
    file = finder.user_file(os.geteuid(), "web")
    assert run(["machine", "add", "n1", "db", *AS_OPERATOR]) == 0
    assert run(["machine", "token", "web", "--out", str(file)]) == 0
    monkeypatch.setattr(finder, "_read_key", lambda _: "")
    assert run(["services", "register", "--name=web", "--id=one"]) == 0
    assert run(["maint", "--enable", "--service=one"]) == 0
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    assert run(["services", "register", "--name=db"]) == 1
    assert (
        "run this as root, or have root run `weft machine token db --user 54321`" in capsys.readouterr().err
    )


def test_root_finds_the_new_secret_of_a_service_that_returns_and_a_user_does_not(
    operator, monkeypatch, capsys
):
    file = finder.user_file(os.geteuid(), "web")
    assert run(["machine", "token", "web", "--out", str(file)]) == 0
    for verb in ("remove", "add"):
        assert run(["machine", verb, "n1", "web", *AS_OPERATOR]) == 0
    register = ["services", "register", "--name=web"]
    assert (run(register), run([*register, "--token-file", str(file)])) == (0, 1)
    assert operator.with_token(secret_of(operator, "web")).get(finder.ROUTE)["Generations"]["web"]
    monkeypatch.setattr(finder, "_read_key", lambda _: "")
    assert run(register) == 1
    assert "`weft machine token web --user " in capsys.readouterr().err


def test_secret_file_is_private_and_replaces_a_link(operator, tmp_path, capsys):
    write_private(target := tmp_path / "target", b"kept")
    (out := tmp_path / "web.token").symlink_to(target)
    for has_changed in (True, False):
        assert run(["machine", "token", "web", "--out", str(out), "--format=json"]) == 0
        assert json.loads(capsys.readouterr().out)["Changed"] == has_changed
    assert (target.read_text(), out.lstat().st_mode) == ("kept", 0o100600)
    assert run(["machine", "token", "web"]) == 0
    assert capsys.readouterr().out == out.read_text()


@pytest.fixture
def key(tmp_path, fake):
    write_private(tmp_path / KEY_FILE, b"key")
    fake.answers({"Node": "n1", "KeyFile": str(tmp_path / KEY_FILE)}, finder.ROUTE)
    fake.answers(None)
    return "key"


def test_secret_counts_while_no_server_can_tell_and_until_one_says_no(fake, key):
    api = finder.for_entry(ApiClient(fake.address), "web")
    fake.answers(b"No known Consul servers", "/v1/acl/token/self", status=500)
    api.fresh_copy(5).get("/v1/agent/checks")
    assert fake.tokens[-1] == local_secret(key, "web")
    fake.answers({"Runs": {"Services": []}}, "/v1/acl/token/self")
    api.with_token(api.token).get("/v1/agent/checks")
    assert fake.tokens[-1] is None


def test_secret_has_the_generation_that_the_agent_has_seen_while_no_server_can_tell(fake, key, tmp_path):
    fake.answers({"Node": "n1", "KeyFile": str(tmp_path / KEY_FILE), "Generations": {"web": 7}}, finder.ROUTE)
    fake.answers(b"No known Consul servers", "/v1/acl/token/self", status=500)
    finder.for_entry(ApiClient(fake.address), "web").get("/v1/agent/checks")
    assert fake.tokens[-1] == local_secret(key, "web", 7)


def test_secret_is_found_once_the_agent_is_back(fake, key):
    api = finder.for_entry(ApiClient(fake.address), "web")
    api._port = free_port()
    with pytest.raises(Unavailable):
        api.get("/v1/agent/checks")
    fake.answers({"Runs": {"Services": ["web"]}}, "/v1/acl/token/self")
    api.fresh_copy(5).with_token("").get("/v1/agent/checks")
    assert fake.tokens[-1] == api.token == local_secret(key, "web")


def test_no_secret_is_made_from_another_file_or_for_another_machine(fake, tmp_path):
    write_private(tmp_path / "passwords", b"secret")
    fake.answers({"Node": "n1", "KeyFile": str(tmp_path / "passwords")})
    finder.for_entry(ApiClient(fake.address), "web").get("/v1/agent/checks")
    assert not any(fake.tokens)
    assert finder.for_entry(ApiClient("https://10.0.0.1"), "web").local_secret is None


@pytest.mark.parametrize("flags", [(), AS_OPERATOR], ids=["no token", "management"])
def test_enable_moves_a_running_service_to_its_local_secret(operator, machine, units, monkeypatch, flags):
    sent = []
    monkeypatch.setattr(
        updates, "send", lambda _, update: sent.append(update.token) or updates.UpdateOutcome.APPLIED
    )
    team = token_for(operator, "web")
    assert (run(["enable", "web", "--token", team]), files_of(machine)["web.token"]) == (0, f"{team}\n")
    units.jobs = []
    assert run(["enable", "web", *flags]) == 0
    secret = secret_of(operator, "web")
    assert (files_of(machine)["web.token"], sent, units.jobs) == (f"{secret}\n", [secret], [])


def store_for_unit(api, name, token):
    file = systemd.SETTINGS / f"{name}.token"
    systemd.write(file, f"{token}\n")
    systemd.write(file.with_suffix(".env"), f"WEFT_HTTP_ADDR={api.registry}\n")
    return file


@pytest.mark.parametrize("outcome", [updates.UpdateOutcome.APPLIED, None, EnvironmentProblem("refused")])
def test_units_get_their_current_secrets(operator, units, monkeypatch, outcome):
    sent = []
    jobs = []

    def send(state_dir, update):
        sent.append((state_dir.name, update.token))
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    gateway = "mesh-gateway/edge"
    operator.call("PUT", "/v1/operator/machine/n1", {}, {"Add": [gateway]})
    entries = {"services/web@two": "web", "gateways/mesh": gateway, "gateways/stopped": gateway}
    files = {
        store_for_unit(operator, name, local_secret("a lost key", entry)): entry
        for name, entry in entries.items()
    }
    units.running |= {"weft-service@web@two.service", "weft-gateway@mesh.service"}
    monkeypatch.setattr(unit_secrets, "send", send)
    monkeypatch.setattr(systemd, "_systemctl", lambda *words: jobs.append((words[0], words[-1])))
    assert run(["unit", "renew-secrets"]) == run(["unit", "renew-secrets"]) == 0
    for file, entry in files.items():
        assert (file.read_text(), file.stat().st_mode) == (f"{secret_of(operator, entry)}\n", 0o100600)
    assert sent == [("web@two", secret_of(operator, "web"))]
    restarted = ["weft-service@web@two.service"] * (outcome is not updates.UpdateOutcome.APPLIED)
    assert jobs == [("restart", unit) for unit in (*restarted, "weft-gateway@mesh.service")]


def test_renewal_leaves_tokens_unlisted_services_and_the_files_of_other_users(operator, monkeypatch):
    outdated = local_secret("a lost key", "web")
    stored = {
        "services/web": "a deleted token",
        "services/db": local_secret("a lost key", "db"),
        "users/1000/web": outdated,
    }
    files = {store_for_unit(operator, name, token): token for name, token in stored.items()}
    assert run(["unit", "renew-secrets"]) == 0
    files[store_for_unit(operator, "services/web@two", outdated)] = outdated
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    assert run(["unit", "renew-secrets"]) == 0
    assert {file: file.read_text().strip() for file in files} == files


@pytest.mark.parametrize("source", ["login", "expiring"])
def test_enable_stores_no_token_that_will_end(operator, machine, capsys, source):
    for service in ("web", "db"):
        token = token_for(operator, service, **({"ExpirationTTL": "1h"} if source == "expiring" else {}))
        login_store.save_token(operator.registry, token)
        code = run(["enable", service, *(["--token", token] if source == "expiring" else [])])
        assert code == (service == "db")
    assert "`weft machine add n1 db`" in capsys.readouterr().err
    assert files_of(machine).keys() == {"web.env", "web.token"}
    assert files_of(machine)["web.token"] == f"{secret_of(operator, 'web')}\n"


def test_enable_refuses_a_service_that_was_taken_off_the_list(operator, capsys):
    assert run(["enable", "web"]) == run(["machine", "remove", "n1", "web", *AS_OPERATOR]) == 0
    assert run(["enable", "web"]) == 1
    assert "`weft machine add n1 web`" in capsys.readouterr().err


def test_enable_keeps_its_token_in_an_outage_and_else_waits(machine, fake, key, monkeypatch):
    fake.answers(b"No known Consul servers", "/v1/acl/token/self", status=500)
    listed = {"Runs": {"Services": ["web"]}}
    monkeypatch.setattr(
        enable.service_token.time, "sleep", lambda _: fake.answers(listed, "/v1/acl/token/self")
    )
    assert run(["enable", "web"]) == 0
    fake.answers(b"No known Consul servers", "/v1/acl/token/self", status=500)
    assert run(["enable", "web"]) == 0
    assert files_of(machine)["web.token"] == f"{local_secret(key, 'web')}\n"


def test_disable_needs_no_working_token_for_a_listed_service(operator, machine):
    assert run(["enable", "web"]) == run(["services", "register", "--name=web"]) == 0
    assert run(["maint", "--enable", "--service=web"]) == 0
    (machine / "weft/services/web.token").write_text("deleted")
    assert run(["disable", "web"]) == 0
    assert operator.get("/v1/agent/services") == {}
