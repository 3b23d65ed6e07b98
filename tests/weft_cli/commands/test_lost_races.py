"""A command that reads and then writes does not undo what somebody has written in between."""

import json
from collections.abc import Iterator

import pytest

from tests.support.real_processes.dev import Dev, running_dev
from weft.api_client.client import ApiClient
from weft_cli.program import run

EXACT = "/v1/connect/intentions/exact?source=web&destination=orders"
RESOLVER = {
    "Kind": "service-resolver",
    "Name": "orders",
    "DefaultSubset": "v1",
    "Subsets": {"v1": {}, "v2": {}, "v3": {}},
}


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--node-name", "n1") as found:
        yield found


@pytest.fixture
def overtaken(dev, monkeypatch, capsys):
    """Runs a command, and the `rivals` just before its first write. Returns its exit code and its output."""

    def run_line(line: str) -> int:
        return run([*line.split(), "--http-addr", dev.http])

    def call(line: str, *rivals: str) -> tuple[int, str]:
        send = ApiClient.call

        def send_late(api, method, *arguments, **options):
            if method != "GET":
                monkeypatch.setattr(ApiClient, "call", send)
                assert not any(map(run_line, rivals))
                capsys.readouterr()
            return send(api, method, *arguments, **options)

        monkeypatch.setattr(ApiClient, "call", send_late)
        return run_line(line), "".join(capsys.readouterr())

    return call


@pytest.mark.parametrize("line", ["intention update web orders --allow", "intention delete web orders"])
def test_change_of_an_intention_keeps_a_deny_that_came_first(dev, overtaken, line):
    dev.ok("PUT", EXACT, {"Action": "allow"})
    code, said = overtaken(line, "intention update web orders --deny")
    assert code == 1 and "changed the intention meanwhile" in said
    assert dev.ok("GET", EXACT)["Action"] == "deny"


def test_new_intention_replaces_one_that_came_first_only_if_told_to(dev, overtaken):
    dev.ok("DELETE", EXACT)
    code, said = overtaken("intention create web orders", "intention create web orders --deny")
    assert code == 1 and "the deny of web => orders" in said
    assert dev.ok("GET", EXACT)["Action"] == "deny"
    code, said = overtaken("intention create web orders --replace", "intention create web orders --replace")
    assert code == 0 and "unchanged" in said


def test_rollback_of_one_version_leaves_a_later_canary_alone(dev, overtaken):
    dev.ok("PUT", "/v1/agent/service/register", {"Name": "orders", "Connect": {"SidecarService": {}}})
    dev.ok("PUT", "/v1/config", RESOLVER)
    overtaken("canary start orders --to v2")
    rivals = "canary abort orders", "canary start orders --to v3"
    code, said = overtaken("canary rollback orders --only v2", *rivals)
    assert code == 0 and said.startswith("Nothing to roll back")
    assert dev.ok("GET", "/v1/config/service-canary/orders")["Status"]["Phase"] == "running"


def test_audit_mode_keeps_the_meta_of_an_entry_that_came_first(dev, overtaken, tmp_path):
    entry = {"Kind": "default-intention", "Name": "stock", "Action": "deny", "Meta": {"team": "shop"}}
    file = tmp_path / "stock.json"
    file.write_text(json.dumps(entry))
    code, _ = overtaken("intention audit stock", f"config write {file}")
    stored = dev.ok("GET", "/v1/config/default-intention/stock")
    assert (code, stored["Action"], stored.get("Meta")) == (0, "audit", entry["Meta"])


def test_audit_mode_keeps_a_deny_that_follows_its_read(dev, monkeypatch, capsys):
    entry = {"Kind": "default-intention", "Name": "billing", "Action": "deny"}
    dev.ok("PUT", "/v1/config", entry)
    read = ApiClient.get

    def read_early(api, path, **query):
        answer = read(api, path, **query)
        dev.ok("PUT", "/v1/config", entry | {"Meta": {"team": "shop"}})
        return answer

    monkeypatch.setattr(ApiClient, "get", read_early)
    assert run(["intention", "audit", "billing", "--http-addr", dev.http]) == 1
    assert "changed default-intention/billing meanwhile" in capsys.readouterr().err
    assert dev.ok("GET", "/v1/config/default-intention/billing")["Action"] == "deny"
