"""`weft canary`: what people type, and what they see."""

import io
import json
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from rich.console import Console

from tests.support.real_processes.dev import Dev, running_dev
from weft.api_client.client import ROWS_HIDDEN, ApiClient, ApiError
from weft_cli.commands import canary
from weft_cli.commands.canary import low_traffic_note
from weft_cli.program import run
from weft_cli.views.canary import render

Weft = Callable[..., str]
RESOLVER = {
    "Kind": "service-resolver",
    "Name": "orders",
    "DefaultSubset": "v1",
    "Subsets": {"v1": {}, "v2": {}},
}


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--node-name", "n1") as found:
        definition = {"Name": "orders", "Port": 1, "Connect": {"SidecarService": {"Checks": []}}}
        found.ok("PUT", "/v1/agent/service/register", definition)
        found.ok("PUT", "/v1/config", RESOLVER)
        yield found


@pytest.fixture
def weft(dev: Dev, capsys: pytest.CaptureFixture[str]) -> Weft:
    def call(*arguments: str, code: int = 0) -> str:
        assert run([*arguments, "--http-addr", dev.http]) == code
        told = capsys.readouterr()
        return told.out if code == 0 else told.err

    return call


def test_start_flags_set_all_canary_limits(weft: Weft, dev: Dev) -> None:
    limits = (
        "--steps",
        "1,5%,25,50,100",
        "--interval",
        "1m",
        "--max-error-rate",
        "0.5%",
        "--max-p99",
        "300ms",
    )
    more = ("--min-requests", "50", "--patience", "5m", "--sticky", "header:x-user")
    told = weft("canary", "start", "orders", "--to", "v2", *limits, *more)
    assert told == (
        "Started a canary of orders. "
        "v2 gets these shares of the calls in turn: 1 %, 5 %, 25 %, 50 %, 100 %.\n"
    )
    entry = dev.ok("GET", "/v1/config/service-canary/orders")
    assert {key: entry[key] for key in ("Steps", "Interval", "MaxErrorPercent", "MaxP99", "MinRequests")} == {
        "Steps": [1, 5, 25, 50, 100],
        "Interval": "1m0s",
        "MaxErrorPercent": 0.5,
        "MaxP99": "300ms",
        "MinRequests": 50,
    }
    assert entry["Sticky"] == [{"Field": "header", "FieldValue": "x-user"}]
    assert "running" in weft("canary", "status")
    shown = weft("canary", "status", "orders").splitlines()
    assert shown[1].split()[:3] == ["orders", "v2", "running"]
    assert any(line.split()[1:3] == ["start", "0"] for line in shown[2:])
    found = json.loads(weft("canary", "status", "orders", "--format", "json"))
    assert found[0]["Live"]["Requests"] == 0
    assert weft("canary", "pause", "orders", "--reason", "lunch").startswith("Paused the canary of orders. ")
    assert "paused, not running" in weft("canary", "pause", "orders", code=1)
    weft("canary", "resume", "orders")
    assert weft("canary", "abort", "orders") == "Aborted the canary of orders. v2 gets 0 % of the calls.\n"
    assert "canary of orders aborted" in weft("canary", "status", "orders", "--watch", code=1)
    weft("canary", "start", "orders", "--to", "v2")
    assert (
        weft("canary", "promote", "orders") == "Promoted the canary of orders. v2 gets 100 % of the calls.\n"
    )
    assert weft("canary", "status", "orders", "--watch").endswith("promote  100 %  promoted by an operator\n")
    assert json.loads(weft("canary", "status", "orders", "--watch", "--format", "json"))["Weight"] == 100
    assert "'v2' has all calls of 'orders' already" in weft("canary", "start", "orders", "--to", "v2", code=1)
    assert weft("canary", "rollback", "orders", "--only", "v3").startswith("Nothing to roll back")
    assert dev.ok("GET", "/v1/config/service-canary/orders")["Status"]["Phase"] == "promoted"
    assert (
        weft("canary", "rollback", "orders", "--only", "v2")
        == "Rolled back the canary of orders. It sends no calls to v2.\n"
    )
    assert weft("canary", "rollback", "orders").startswith("The canary of orders was already rolled back.")
    more = ("--max-error-rate", "1%", "--max-4xx-rate", "0", "--no-compare", "--stop-if", "web p99>1s")
    weft("canary", "start", "orders", "--to", "v2", *more)
    entry = dev.ok("GET", "/v1/config/service-canary/orders")
    said = {"MaxErrorPercent": 1, "Max4xxPercent": 0, "NoCompare": True, "StopIf": ["web p99>1s"]}
    assert said.items() <= entry.items()
    weft("canary", "rollback", "orders")


def test_repeated_canary_start_prints_changed_thresholds(weft: Weft) -> None:
    start = "canary", "start", "orders", "--to", "v2"
    assert weft(*start, "--max-p99", "1s").startswith("Started")
    assert weft(*start, "--max-p99", "1000ms") == "Updated the running canary of orders. Nothing changed.\n"
    told = weft(*start, "--max-error-rate", "2")
    assert 'MaxP99 changed from "1s" to the default.' in told
    assert "MaxErrorPercent changed from the default to 2" in told
    refusal = weft(*start, "--steps", "50,100", code=1)  # servers store this text, so it must not change
    assert refusal.endswith("is running: abort it first (weft canary abort orders)\n")
    weft("canary", "stop", "orders", "--note", "wrong prices")
    assert "wrong prices" in weft("canary", "status", "orders")
    assert "wrong prices" in weft("canary", "status").partition("nothing; finished (")[2]


@pytest.mark.parametrize(("phase", "shown"), [("paused", "25 %"), ("ended", "-")])
def test_status_omits_weight_of_canary_ended_by_config_edit(phase: str, shown: str) -> None:
    row = {"Name": "orders", "ServiceSubset": "v2", "Steps": [25], "Weight": 25, "Status": {"Phase": phase}}
    assert canary._status_row(row)[2:4] == (phase, shown)


@pytest.mark.parametrize(
    ("used", "asked", "said"),
    [("", "a", "with the next step"), ("a", "b", "keeps its Sticky"), ("a", "", "keeps its Sticky")],
)
def test_sticky_setting_unused_by_splitter_is_reported(weft, dev, capsys, used, asked, said) -> None:
    sticky = [{"Field": "header", "FieldValue": used}] if used else []
    splits = [{"Weight": 100, "ServiceSubset": "v1"}]
    dev.ok(
        "PUT",
        "/v1/config",
        {"Kind": "service-splitter", "Name": "orders", "Splits": splits, "Sticky": sticky},
    )

    def start(header: str) -> str:
        flags = "--to", "v2", "--sticky", header and f"header:{header}", "--http-addr", dev.http
        assert run(["canary", "start", "orders", *flags]) == 0
        return capsys.readouterr().err

    assert "Sticky" not in start(used)
    weft("canary", "pause", "orders")
    assert said in start(asked)
    weft("canary", "abort", "orders")
    dev.ok("DELETE", "/v1/config/service-splitter/orders")


@pytest.mark.parametrize(("mode", "warnings"), [("permissive", 1), ("strict", 0)])
def test_start_warns_that_plaintext_callers_are_not_steered(weft, dev, capsys, mode, warnings) -> None:
    dev.ok("PUT", "/v1/config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    dev.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "orders", "MutualTLSMode": mode})
    assert run(["canary", "start", "orders", "--to", "v2", "--http-addr", dev.http]) == 0
    assert capsys.readouterr().err.count("steer its plaintext callers") == warnings
    weft("canary", "abort", "orders")
    for entry in ("service-splitter/orders", "service-defaults/orders", "mesh/mesh"):
        dev.ok("DELETE", f"/v1/config/{entry}")


@pytest.mark.parametrize(("hidden", "rate"), [("", 0), (ROWS_HIDDEN, None)])
def test_request_rate_is_unknown_when_acls_hide_caller(dev: Dev, monkeypatch, hidden, rate) -> None:
    monkeypatch.setattr(ApiClient, "acl_filter_hint", lambda *_, **__: hidden)
    assert canary._request_rate(ApiClient(dev.http), "orders") == rate


def test_start_estimates_step_duration_under_low_traffic() -> None:
    assert "100 calls take 20m50s at 1 % and 25s at 50 %" in low_traffic_note(8, [1, 50, 100], 100, "1m")
    assert "--patience" in low_traffic_note(8, [1, 100], 100, "1m")
    assert not low_traffic_note(200, [1, 100], 100, "1m")
    assert "the 1 % step will advance early" in low_traffic_note(8, [1, 50, 100], 100, "1m")
    assert low_traffic_note(8, [1, 50, 100], 100, "1m", "1h").endswith("at 50 %")
    assert low_traffic_note(80, [1, 50, 100], 100, "1m").endswith("at 50 %")


def test_canary_watch_keeps_polling_during_leader_election(monkeypatch: pytest.MonkeyPatch) -> None:
    running, promoted = ([{"Status": {"Phase": it}}] for it in ("running", "promoted"))
    api = Mock(**{"call.side_effect": [running, ApiError(500, "No cluster leader"), promoted]})
    monkeypatch.setattr(canary, "POLL_S", 0)
    assert list(canary._poll(api, "orders")) == running + promoted


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (("start", "orders"), 2, "--to"),
        (("start", "orders", "--to", "v9"), 1, "has no subset 'v9': write it first"),
        (
            ("start", "orders", "--to", "v2", "--steps", "one"),
            2,
            "must be rising percentages, such as 1,5,25,50,100",
        ),
        (("start", "orders", "--to", "v2", "--steps", "5,1"), 1, "Steps: must rise"),
        (("start", "orders", "--to", "v2", "--max-error-rate", "101%"), 2, "must be a percentage"),
        (("start", "orders", "--to", "v2", "--sticky", "x-user"), 2, "must be header:NAME"),
        (("start", "orders", "--to", "v2", "--interval", "soon"), 1, "Interval: must be a duration"),
        (("start", "orders", "--to", "v2", "--stop-if", "slow"), 1, "write error-rate>5%"),
        (("status", "nobody"), 1, "no canary of nobody"),
        (("abort", "nobody"), 1, "no canary of nobody"),
        (("status", "--watch"), 2, "requires a SERVICE"),
    ],
)
def test_invalid_usage_gives_one_line_error(
    weft: Weft, arguments: tuple[str, ...], code: int, said: str
) -> None:
    told = weft("canary", *arguments, code=code)
    assert said in told
    assert len(told.strip().splitlines()) == 1


def drawn(row: dict[str, Any]) -> str:
    out = io.StringIO()
    Console(file=out, width=100).print(render(row))
    return out.getvalue()


def test_live_view_shows_weight_call_statistics_and_history() -> None:
    live = {"Requests": 1290, "ErrorRate": 0.001, "P99Ms": 12.1, "Next": "no worse so far, 34s of 1m0s"}
    history = [{"Time": "2026-03-01T09:31:01.000Z", "Event": "step", "Weight": 25, "Reason": "good"}]
    row = {
        "Name": "orders",
        "ServiceSubset": "v2",
        "Steps": [5, 25, 100],
        "Weight": 25,
        "Status": {"Phase": "running", "Step": 2, "History": history},
        "Live": live,
    }
    told = drawn(row).splitlines()
    assert told[0] == "orders → v2  running  step 2 of 3"
    assert told[1] == "█" * 10 + "·" * 29 + "┊" + "  25 %"
    assert told[2] == "1290 calls, 0.10 % failed, p99 12.1 ms; no worse so far, 34s of 1m0s"
    assert told[3].split() == ["09:31:01", "step", "25", "%", "good"]
    assert "no calls yet" in drawn(row | {"Live": live | {"Requests": 0}})
    assert "calls" not in drawn({key: value for key, value in row.items() if key != "Live"})


def test_watch_ends_with_an_error_when_the_canary_is_stuck(fake, capsys) -> None:
    event = {"Time": "2026-01-01T10:00:00Z", "Event": "stuck", "Weight": 50, "Reason": "a person must decide"}
    fake.answers([{"Name": "orders", "Status": {"Phase": "paused", "History": [event]}}])
    assert run(["canary", "status", "orders", "--watch"]) == 1
    assert "canary of orders is stuck: a person must decide" in capsys.readouterr().err
