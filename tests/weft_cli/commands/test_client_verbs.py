"""The verbs that Consul users know, against a real registry."""

import json
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.real_processes.dev import Dev, running_dev
from tests.support.refusals import id_in
from weft.api_client.client import ApiClient
from weft.identity.credential import load
from weft.kernel.errors import Unavailable
from weft_cli.program import run

Weft = Callable[..., str]


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--node-name", "n1") as found:
        yield found


@pytest.fixture
def weft(dev: Dev, capsys: pytest.CaptureFixture[str]) -> Callable[..., str]:
    def call(*arguments: str, code: int = 0, address: str = dev.http) -> str:
        assert run([*arguments, "--http-addr", address]) == code
        told = capsys.readouterr()
        return told.out if code == 0 else told.out + told.err

    return call


def test_services_are_registered_found_and_removed(weft: Weft, tmp_path: Path) -> None:
    credential = tmp_path / "credential.json"
    weft(
        "services",
        "register",
        "--name",
        "web",
        "--port",
        "8080",
        "--sidecar",
        "--credential",
        str(credential),
    )
    assert load(credential).instance_key == "dc1/n1/web"
    assert "web-sidecar-proxy" in weft("services", "list")
    assert "web" in weft("catalog", "services")
    assert "127.0.0.1:8080" in weft("catalog", "instances", "web")
    assert json.loads(weft("catalog", "nodes", "--format", "json"))[0]["Node"] == "n1"
    assert weft("catalog", "datacenters").split() == ["Datacenter", "dc1"]
    assert weft("services", "deregister", "web") == "Deregistered: web\n"
    assert "unchanged" in weft("services", "deregister", "web")
    assert "Unknown service ID" in weft("services", "deregister", "wbe", code=1)


@pytest.mark.parametrize("wrapped", [True, False])
def test_service_is_registered_from_definition_file(
    weft: Weft, dev: Dev, tmp_path: Path, wrapped: bool
) -> None:
    definition = {"name": "from-file", "port": 1, "tags": ["a"]}
    file = tmp_path / "service.json"
    file.write_text(json.dumps({"service": definition} if wrapped else definition))
    assert weft("services", "register", str(file)) == "Registered: from-file\n"
    assert dev.ok("GET", "/v1/catalog/services")["from-file"] == ["a"]
    weft("services", "deregister", "from-file")


def test_duplicate_checks_keys_in_definition_file_are_merged(weft: Weft, dev: Dev, tmp_path: Path) -> None:
    file = tmp_path / "service.json"
    of_json = ", ".join(f'"checks": [{{"name": "{name}", "ttl": "60s"}}]' for name in "ab")
    of_hcl = ", ".join(f'{{ name = "{name}", ttl = "60s" }}' for name in "ab")
    for text in (f'{{"name": "twice", {of_json}}}', f'service {{ name = "twice" checks = [{of_hcl}] }}'):
        file.write_text(text)
        weft("services", "register", str(file))
        assert {it["Name"] for it in dev.ok("GET", "/v1/agent/checks").values()} == {"a", "b"}
        weft("services", "deregister", "twice")


def test_intentions_are_created_checked_and_deleted(weft: Weft) -> None:
    weft("intention", "create", "--deny", "web", "orders")
    assert "the deny of web => orders" in weft("intention", "create", "web", "orders", code=1)
    assert weft("intention", "check", "web", "orders", code=2) == "Denied\n"
    weft("intention", "create", "--allow", "--replace", "web", "orders", "--description", "now")
    assert weft("intention", "check", "web", "orders") == "Allowed\n"
    assert "now" in weft("intention", "get", "web", "orders")
    assert "orders" in weft("intention", "list")
    assert "web" in weft("intention", "match", "orders")
    assert json.loads(weft("intention", "match", "--source", "web", "--format", "json"))
    weft("intention", "delete", "web", "orders")
    assert "unchanged" in weft("intention", "delete", "web", "orders")
    assert "no intention" in weft("intention", "delete", "wbe", "orders", code=1)
    assert "no intention" in weft("intention", "get", "web", "orders", code=1)


@pytest.mark.parametrize("source", ["web", "web@east", "*"])
def test_an_update_of_an_intention_keeps_the_other_fields(weft: Weft, dev: Dev, source: str) -> None:
    path, update = (
        f"/v1/connect/intentions/exact?source={source}&destination=till",
        ("intention", "update", source, "till"),
    )
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/v1"}}]

    def stored():
        row = dev.ok("GET", path)
        assert row["Meta"] == {"team": "shop"}
        return row.get("Permissions") or row["Action"], row["Description"]

    assert "no intention" in weft(*update, "--allow", code=1)
    dev.ok("PUT", path, {"Permissions": permissions, "Meta": {"team": "shop"}, "Description": "old"})
    weft(*update, "--description", "new")
    for unclear in ((), ("--on-port", "admin"), ("--allow", "--deny")):
        weft(*update, *unclear, code=2)
    assert "needs the name of a port" in weft(*update, "--allow", "--on-port", "", code=1)
    assert stored() == (permissions, "new")
    assert weft(*update, "--deny") == f"Updated: {source} => till (deny; was by request)\n"
    assert stored() == ("deny", "new")
    weft(*update, "--description", "")
    assert stored() == ("deny", "")
    weft(*update, "--allow", "--on-port", "admin")
    assert stored() == ([{"Action": "allow", "Port": "admin"}], "")
    denied = weft(*update, "--deny", "--on-port", "http")
    assert denied == f"Updated: {source} => till (deny http, allow admin; was allow admin)\n"
    if source == "web":
        assert weft("intention", "check", "web", "till", code=2).endswith("weft explain web till:PORT\n")
    weft("intention", "delete", source, "till")


def test_description_update_does_not_overwrite_concurrent_deny(weft: Weft, dev: Dev, monkeypatch) -> None:
    path, call = "/v1/connect/intentions/exact?source=web&destination=*", ApiClient.call

    def overtaken(api, method, *rest, **options):
        if method == "PUT":
            dev.ok("PUT", path, {"Action": "deny"})
        return call(api, method, *rest, **options)

    weft("intention", "create", "web", "*")
    monkeypatch.setattr(ApiClient, "call", overtaken)
    assert "try again" in weft("intention", "update", "web", "*", "--description", "late", code=1)
    assert dev.ok("GET", path)["Action"] == "deny"
    weft("intention", "delete", "web", "*")


def test_intention_replace_succeeds_when_reading_old_intention_fails(weft: Weft, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(ApiClient, "get", Mock(side_effect=Unavailable("no registry answers")))
        weft("intention", "create", "--replace", "web", "early")
    weft("intention", "delete", "web", "early")


def test_intention_commands_mention_l7_permissions_and_jwt_requirements(dev: Dev, capsys) -> None:
    def warnings(*words: str) -> str:
        assert run(["intention", *words, "safe", "--http-addr", dev.http]) == 0
        return capsys.readouterr().err

    keys = {"Remote": {"URI": "https://127.0.0.1:1/keys"}}
    dev.ok(
        "PUT",
        "/v1/config",
        {"Kind": "jwt-provider", "Name": "sso", "Audiences": ["*"], "Issuer": "sso", "JSONWebKeySet": keys},
    )
    sources = [
        {"Name": it, "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/pub"}}]} for it in "ab"
    ]
    entry = {"Kind": "service-intentions", "Name": "safe", "JWT": {"Providers": [{"Name": "sso"}]}}
    dev.ok("PUT", "/v1/config", entry | {"Sources": sources})
    assert warnings("update", "--description", "harmless", "a") == ""
    permission, jwt = warnings("read", "a").splitlines()
    assert json.loads(permission.removeprefix("Permission 1: ")) == sources[0]["Permissions"][0]
    assert jwt == "Calls also need a JWT; see: weft config read service-intentions safe"
    assert "/pub" in warnings("update", "--allow", "a")
    assert "/pub" in warnings("create", "--replace", "b")
    assert "action was: allow" in warnings("create", "--replace", "--deny", "b")
    assert "removed the description 'harmless'" in warnings("create", "--replace", "a")
    assert "the ports are not checked" in warnings("update", "--deny", "--on-port", "admn", "a")
    preview = "/v1/mesh/intention-preview?source=b&destination=safe&action=delete"
    assert "removes the deny of b => safe" in dev.ok("GET", preview)["Warnings"][0]
    lost, remaining = warnings("delete", "a").splitlines()
    assert lost == "warning: this removes the deny of a => safe for a → safe:admn"
    assert remaining.endswith("run: weft intention create --deny a safe")
    assert "JWT" not in warnings("delete", "b")
    assert "still subject to the JWT requirement (sso)" in warnings("check", "b")
    delete = ["config", "delete", "service-intentions", "safe", "--http-addr", dev.http]
    assert run(delete) == 1
    refusal = capsys.readouterr().err
    assert "removes the JWT requirement (sso) for safe" in refusal
    assert run([*delete, "--accept", id_in(refusal)]) == 0
    dev.ok("DELETE", "/v1/config/jwt-provider/sso")


def test_l7_intention_is_distinguished_from_deny(weft: Weft, tmp_path: Path) -> None:
    permission = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    entry = {"Kind": "service-intentions", "Name": "orders"}
    file = tmp_path / "entry.json"
    file.write_text(json.dumps({**entry, "Sources": [{"Name": "web", "Permissions": [permission]}]}))
    weft("config", "write", str(file))
    assert "weft explain web orders" in weft("intention", "check", "web", "orders", code=2)
    assert weft("intention", "check", "db", "orders") == "Allowed\n"
    assert "by request" in weft("intention", "list")
    weft("config", "delete", "--kind", "service-intentions", "--name", "orders")


def test_invalid_usage_gives_one_line_error(weft: Weft, tmp_path: Path) -> None:
    broken = tmp_path / "broken.json"
    broken.write_text("{")
    for arguments, code, word in (
        (("services", "register"), 2, "specify either FILE"),
        (("services", "register", str(broken)), 2, "not valid JSON"),
        (("services", "register", str(tmp_path / "none")), 2, "cannot be read"),
        (("catalog", "nothing"), 2, "nothing"),
    ):
        told = weft(*arguments, code=code)
        assert word in told
        assert len(told.strip().splitlines()) == 1
    with socket.socket() as silent:  # bound and not listening: it refuses
        silent.bind(("127.0.0.1", 0))
        told = weft("catalog", "services", code=1, address=f"127.0.0.1:{silent.getsockname()[1]}")
    assert "weft dev" in told
    assert len(told.strip().splitlines()) == 1
