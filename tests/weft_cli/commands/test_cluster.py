"""`weft cluster`, the address and token that `--cluster` selects, and changes in several clusters."""

import json
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.control_plane.changes import entry
from tests.support.processes import free_port
from tests.support.real_processes.dev import running_dev
from tests.weft_cli.fake_api import ENFORCED, FakeRegistry
from weft.api_client import cluster_store
from weft.kernel.files import write_private
from weft_cli.commands import apply
from weft_cli.program import run

CREATE = {"Action": "create", "Kind": "service-intentions", "Name": "orders"}
PLAN = {
    "Since": 1,
    "Entries": [CREATE],
    "Unchanged": 0,
    "Errors": [],
    "Warnings": [],
    "Traffic": [],
    "Notes": [],
}
APPLY = "apply mesh --watch 1m --cluster east,west --cluster north"


def verdict(outcome):
    return {"Number": 7, "Watch": {"Outcome": outcome, "Reason": ""}}, "/v1/mesh/change/7"


def states(document):
    return [it["State"] for it in document["Clusters"]]


@pytest.fixture
def weft(tmp_path, monkeypatch, capsys):
    def typed(line, code=0):
        got, said = run(line.split()), capsys.readouterr()
        assert got == code, said
        return json.loads(said.out) if "--format json" in line else "".join(said)

    monkeypatch.setenv("WEFT_LOGIN_FILE", str(tmp_path / "state" / "login.json"))
    monkeypatch.setattr(apply, "POLL_INTERVAL_S", 0)
    monkeypatch.chdir(tmp_path)
    write_private(tmp_path / "token", b"of-file")
    Path("mesh").mkdir()
    sources = [{"Name": "web", "Peer": it, "Action": "allow"} for it in ("east", "west")]
    Path("mesh/a.json").write_text(json.dumps(entry("intentions", Sources=sources)))
    return typed


@pytest.fixture
def clusters(weft):
    fakes = [FakeRegistry() for _ in range(3)]
    for name, it in zip(("east", "west --login-at east", "north"), fakes, strict=True):
        it.answers({})
        it.answers(["east"], "/v1/catalog/datacenters")
        it.answers(PLAN, "/v1/mesh/plan")
        it.answers({"Number": 7}, "/v1/mesh/apply")
        it.answers(ENFORCED, "/v1/mesh/enforcement")
        it.answers({"SecretID": "of-login", "AccessorID": "a"}, "/v1/acl/login")
        it.answers(*verdict("good"))
        weft(f"cluster write {name} --http-addr {it.address}")
    yield fakes
    for it in fakes:
        it.close()


def test_watched_apply_waits_for_a_baseline_and_plans_again(weft, clusters, monkeypatch):
    def sleep(seconds):
        slept.append(seconds)
        clusters[0].answers(PLAN, "/v1/mesh/plan")

    slept = []
    monkeypatch.setattr(apply, "time", SimpleNamespace(sleep=sleep, monotonic=time.monotonic))
    clusters[0].answers(PLAN | {"BaselineInS": 17}, "/v1/mesh/plan")
    assert "Waiting" not in weft("apply mesh --cluster east")
    assert weft("apply mesh --watch 1m --cluster east").count("Waiting 17s") == 1
    assert slept == [17, 0]


def test_write_and_delete_are_idempotent(weft):
    for line, names in ("write a --http-addr 127.0.0.1:1 --token-file token", ["a"]), ("delete a", []):
        assert ["unchanged" in weft(f"cluster {line}") for _ in range(2)] == [False, True]
        assert [it["Name"] for it in weft("cluster list --format json")] == names
        assert "of-file" not in cluster_store.file().read_text()


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("cluster write a,b --http-addr 127.0.0.1", "NAME"),
        ("cluster write a --http-addr 127.0.0.1 --ca-file token", "https://"),
        ("cluster write a --http-addr 127.0.0.1 --login-at west", "without --login-at"),
        ("cluster delete east", "west logs in at east"),
        ("apply mesh --cluster east,south", "unknown cluster 'south'"),
        ("apply mesh --cluster=", "unknown cluster ''"),
        ("apply mesh --cluster east,west --since 1", "--since"),
        ("apply mesh --cluster east --http-addr 127.0.0.1:1", "not both"),
        ("members --cluster east --cluster west", "several clusters"),
        ("enable web --port 1 --cluster east", "this machine"),
    ],
)
def test_usage_errors_contact_no_cluster(weft, clusters, line, why):
    assert why in weft(line, 2)
    assert not any(it.asked for it in clusters)


@pytest.mark.parametrize(
    ("text", "why"), [('{"format": 2}', "newer Weft"), ("[]", "remove it"), ("{", "JSON")]
)
def test_bad_clusters_file_is_explained(weft, clusters, text, why):
    cluster_store.file().write_text(text)
    assert why in weft("cluster list", 2)


def test_token_is_sent_only_to_its_own_cluster(weft, clusters, monkeypatch):
    def sent(flags=""):
        weft(f"plan mesh --cluster east,west,north {flags}", 3)
        return [it.tokens[-1] for it in clusters]

    east, west, north = clusters
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "of-shell")
    weft("login --cluster west --method corp --bearer-token-file token")
    assert not west.asked
    assert sent() == ["of-login", "of-login", None]
    weft(f"cluster write north --http-addr {north.address} --token-file token")
    assert sent("--token of-flag") == ["of-flag"] * 3
    weft("logout --cluster west")
    assert east.asked[-1] == "POST /v1/acl/logout"
    assert sent() == [None, None, "of-file"]


@pytest.mark.parametrize(("command", "code"), [("catalog services", 2), ("consul catalog services", 1)])
def test_cluster_flag_overrides_env_vars_and_conflicting_env_vars_are_rejected(
    weft, clusters, monkeypatch, command, code
):
    east, west, north = clusters
    monkeypatch.setenv("WEFT_CLUSTER", "east")
    weft(command)
    monkeypatch.setenv("CONSUL_HTTP_ADDR", east.address)
    assert "unset one" in weft(command, code)
    weft(f"{command} --cluster west")
    weft(f"{command} --http-addr {north.address}")
    assert east.asked == west.asked == north.asked != []


@pytest.mark.parametrize(
    ("answer", "status", "code", "state"),
    [
        (verdict("undone"), 200, 4, "undone"),
        (verdict("in-doubt"), 200, 5, "needs-attention"),
        (verdict("good"), 403, 1, "watching"),
        (("", "/v1/mesh/apply"), 500, 1, "unknown"),
        (("", "/v1/mesh/apply"), 409, 1, "failed"),
        (({"Errors": [{"Entry": None, "Text": "no"}]}, "/v1/mesh/plan"), 200, 2, "failed"),
    ],
)
def test_apply_stops_at_the_first_failure(weft, clusters, answer, status, code, state):
    clusters[1].answers(*answer, status=status)
    assert states(weft(f"{APPLY} --format json", code)) == ["applied", state, "not-tried"]
    said = weft(APPLY, code)
    assert "weft config undo 7 --cluster east" in said and "with --cluster west,north" in said
    assert not clusters[2].asked


def test_plan_fails_if_one_cluster_is_unreachable_even_if_another_has_changes(weft, clusters):
    weft(f"cluster write west --http-addr 127.0.0.1:{free_port()}")
    assert "in west: no registry answers" in weft("plan mesh --cluster east,west", 1)


def test_interrupted_apply_reports_cluster_still_being_monitored(weft, clusters, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(apply, "_await_verdict", interrupt)
    assert states(weft(f"{APPLY} --format json", 130)) == ["watching", "not-tried", "not-tried"]


def test_same_config_folder_applies_intentions_to_two_real_clusters(weft):
    deny = "--default-intention=deny"
    with running_dev("--datacenter=east", deny) as east, running_dev("--datacenter=west", deny) as west:
        weft(f"cluster write east --http-addr {east.http}")
        weft(f"cluster write west --http-addr {west.http}")
        weft("apply mesh --cluster west")
        weft("plan mesh --cluster east,west", 3)
        assert states(weft("apply mesh --cluster east,west --strict --format json")) == [
            "applied",
            "unchanged",
        ]
        weft("plan mesh --cluster east,west")
        for here, there in ("east", "west"), ("west", "east"):
            weft(f"intention check web orders --cluster {here}")
            assert there in weft(f"intention list --cluster {here}")
            assert weft(f"config export mesh --cluster {here} --format json") == {"Files": []}


def test_repeated_apply_stops_at_cluster_with_unresolved_earlier_change(weft, clusters):
    clusters[0].answers({"Number": 0, "Unsettled": 7}, "/v1/mesh/apply")
    clusters[0].answers(*verdict("in-doubt"))
    assert states(weft(f"{APPLY} --format json", 5)) == ["needs-attention", "not-tried", "not-tried"]


def test_plan_warns_if_cluster_name_differs_from_datacenter(weft, clusters):
    warned = ["is not this cluster" in weft(f"plan mesh --cluster {it}", 3) for it in ("east", "west")]
    assert warned == [False, True]
