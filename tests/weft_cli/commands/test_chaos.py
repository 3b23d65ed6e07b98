"""`weft chaos`: what its words become, and what it refuses by itself."""

import json

import pytest

from tests.weft_cli.commands.auth_method import MANAGEMENT, guarded
from weft_cli.commands.chaos import describe_fault, parse_delay
from weft_cli.program import run

__all__ = ["guarded"]


@pytest.mark.parametrize(
    ("text", "means"),
    [
        ("200ms", {"Distribution": "fixed", "Fixed": "200ms"}),
        ("1.5s", {"Distribution": "fixed", "Fixed": "1.5s"}),
        ("100ms..2s", {"Distribution": "uniform", "Min": "100ms", "Max": "2s"}),
        ("200ms+-50ms", {"Distribution": "normal", "Mean": "200ms", "Deviation": "50ms"}),
        ("~200ms", {"Distribution": "exponential", "Mean": "200ms"}),
    ],
)
def test_delay_specs_are_parsed(text: str, means: dict[str, str]) -> None:
    assert parse_delay(text) == means


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("start", "orders"), "no fault specified; pass --abort, --delay, --bandwidth or --reset"),
        (("start", "orders", "--abort", "99"), "must be a status like 503 or UNAVAILABLE"),
        (("start", "orders", "--abort", "OK"), "must be a status like 503 or UNAVAILABLE"),
        (("start", "orders", "--delay", "~"), "must be like 200ms, 100ms..2s, 200ms+-50ms or ~200ms"),
        (("start", "orders", "--bandwidth", "fast"), "must be bytes/s, such as 64k"),
        (("start", "orders", "--reset", "--header", "x"), "must be NAME=VALUE"),
        (("start", "orders", "--reset", "--percent", "0"), "0"),
        (("stop",), "specify either an experiment name or --all"),
        (("stop", "exp1", "--all"), "specify either an experiment name or --all"),
    ],
)
def test_invalid_arguments_are_rejected(
    arguments: tuple[str, ...], says: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["chaos", *arguments, "--http-addr", "127.0.0.1:1"]) == 2
    assert says in capsys.readouterr().err


def test_repeat_is_unchanged_unless_its_input_differs(guarded, capsys):
    def chaos(line):
        code = run(["chaos", *line.split(), "--http-addr", guarded.http, "--token", MANAGEMENT])
        return code, "unchanged" in capsys.readouterr().out.splitlines()

    named = "start orders --name exp1 --abort 503"
    for line in named, "start orders --reset", "stop exp1", "stop --all":
        assert [chaos(line), chaos(line)] == [(0, False), (0, True)], line
    assert chaos(named) == (0, False)
    for flags in "--abort 500", "--percent 5", "--from web", "--for 6m", "--stop-if p99>1s":
        assert chaos(f"{named} {flags}") == (1, False), flags
    assert chaos(named.replace("orders", "users")) == (1, False)
    assert chaos("stop exp2") == (1, False)
    assert chaos("start orders --reset") == (0, False)
    run(["chaos", "list", "--all", "--format=json", "--http-addr", guarded.http, "--token", MANAGEMENT])
    resets = [row["Status"] for row in json.loads(capsys.readouterr().out) if row["Fault"].get("Reset")]
    assert resets == ["ended", "running"]


def test_describe_summarizes_fault() -> None:
    fault = {
        "Abort": {"GRPCStatus": 14},
        "Delay": {"Distribution": "uniform", "Min": "1s", "Max": "2s"},
        "BytesPerSecond": 64_000,
        "Percent": 2.5,
        "Match": {"Sources": ["web"]},
    }
    assert describe_fault(fault) == (
        "delays 2.5 % of the requests by 1s to 2s and aborts them with UNAVAILABLE and slows them to "
        "64000 bytes/s, if the caller is web"
    )


def test_describe_includes_every_match_condition() -> None:
    http = {"Methods": ["GET", "PUT"], "Header": [{"Name": "a", "Exact": "1"}], "PathRegex": "/x"}
    assert describe_fault({"Delay": {"Fixed": "5s"}, "Match": {"HTTP": http}}) == (
        "delays 100 % of the requests by 5s, if the method is GET or PUT and the header a is 1 and "
        'the request matches {"PathRegex":"/x"}'
    )
