"""An empty table says why: nothing is there, the token may not read it, or there is no token."""

import json
from typing import Any

import pytest

from tests.weft_cli.fake_api import FakeRegistry
from weft.api_client.client import NO_TOKEN, ROWS_HIDDEN
from weft_cli.program import run

GRAPH = {"Window": "30s", "Services": [], "Edges": []}
LISTS: dict[tuple[str, ...], tuple[Any, str]] = {
    ("catalog", "services"): ({}, "no services"),
    ("catalog", "nodes"): ([], "no nodes"),
    ("catalog", "instances", "web"): ([], "no instances of web"),
    ("services", "list"): ({}, "no services on this node"),
    ("members",): ([], "no members"),
    ("intention", "list"): ([], "no intentions"),
    ("kv", "list"): ([], "no keys"),
    ("config", "list", "--kind", "service-router"): ([], "no entries of kind service-router"),
    ("proxies",): ({"Proxies": [], "Silent": []}, "no sidecars"),
    ("graph",): (GRAPH, "no services in the mesh"),
    ("canary", "status"): ([], "no canaries"),
    ("chaos", "list"): ([], "no experiment is running"),
    ("chaos", "status"): ([], "no experiments"),
    ("canary", "list"): ([], "no canaries"),
    ("config", "list"): ([], "no entries"),
    ("maint",): ({}, "nothing is in maintenance"),
}


@pytest.mark.parametrize("command", LISTS, ids=" ".join)
def test_empty_table_explains_acl_filtering_or_missing_token(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str], command: tuple[str, ...]
) -> None:
    body, none = LISTS[command]
    fake.answers(body)
    assert run([*command, "--token", "t"]) == 0
    assert capsys.readouterr() == ("", f"{none}\n")
    fake.answers(body, hides=True)
    assert run([*command, "--token", "t"]) == 0
    assert capsys.readouterr() == ("", f"{ROWS_HIDDEN}\n")
    fake.answers(body)
    assert run([*command]) == 0
    assert capsys.readouterr() == ("", f"{NO_TOKEN}\n")
    fake.answers(body, policy="allow")
    assert run([*command]) == 0
    assert capsys.readouterr() == ("", f"{none}\n")


@pytest.mark.parametrize("command", LISTS, ids=" ".join)
def test_acl_filter_notice_leaves_json_output_unchanged(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str], command: tuple[str, ...]
) -> None:
    body, _ = LISTS[command]
    fake.answers(body, hides=True)
    assert run([*command, "--token", "t", "--format", "json"]) == 0
    told = capsys.readouterr()
    assert (json.loads(told.out) or [], told.err) == (body or [], f"{ROWS_HIDDEN}\n")
    fake.answers(body)
    assert run([*command, "--token", "t", "--format", "json"]) == 0
    assert capsys.readouterr().err == ""


def test_partly_filtered_table_prints_acl_notice(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str]
) -> None:
    fake.answers({"web": []}, hides=True)
    assert run(["catalog", "services", "--token", "t"]) == 0
    told = capsys.readouterr()
    assert (told.out.split(), told.err) == (["Service", "Tags", "web"], f"{ROWS_HIDDEN}\n")


def test_unfiltered_table_omits_missing_token_notice(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str]
) -> None:
    fake.answers({"web": []})
    assert run(["catalog", "services"]) == 0
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("command", [("canary", "status", "web"), ("chaos", "status", "slow")], ids=" ".join)
def test_not_found_error_mentions_acl_filtering(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str], command: tuple[str, ...]
) -> None:
    fake.answers([], hides=True)
    assert run([*command, "--token", "t"]) == 1
    first, second = capsys.readouterr().err.splitlines()
    assert (first, second.startswith("weft: no ")) == (ROWS_HIDDEN, True)


def test_permission_denied_mentions_missing_token(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str]
) -> None:
    fake.answers("Permission denied", status=403)
    assert run(["proxies"]) == 1
    assert NO_TOKEN in capsys.readouterr().err
    assert run(["proxies", "--token", "t"]) == 1
    assert NO_TOKEN not in capsys.readouterr().err
