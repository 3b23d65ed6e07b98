"""The picture of the mesh: everybody in it once, the busiest first."""

import json
from typing import Any

import pytest

from tests.support.real_processes.dev import running_dev
from tests.weft_cli.fake_api import FakeRegistry
from tests.weft_cli.figures import QUIET, WELL
from weft_cli.program import run
from weft_cli.views.figures import format_bytes, format_ms, format_percent, format_rate
from weft_cli.views.figures_table import Page
from weft_cli.views.graph import render_graph, to_dot, tree_lines


def edge(source: str, destination: str, requests: int = 30, error_rate: float = 0.0, **targets: int) -> Any:
    def rates(count: int) -> dict[str, Any]:
        return {
            **QUIET,
            "Requests": count,
            "RequestsPerSecond": count / 30,
            "ErrorRate": error_rate,
            "P50Ms": 1.5,
            "P99Ms": 12.0,
        }

    parts = [
        {"Target": f"{subset}.{destination}.default.default.dc1", "Subset": subset, **rates(count)}
        for subset, count in targets.items()
    ]
    return {"Source": source, "Destination": destination, "Targets": parts, **rates(requests)}


def graph(*edges: Any, idle: tuple[str, ...] = (), down: tuple[str, ...] = ()) -> Any:
    names = sorted({name for it in edges for name in (it["Source"], it["Destination"])} | set(idle))
    services = [{**WELL, "Name": name, "Instances": 2, "Healthy": 1 if name in down else 2} for name in names]
    return {"Window": "30s", "Services": services, "Edges": list(edges), "RefusedHosts": []}


def texts(document: Any) -> list[str]:
    return [line.text for line in tree_lines(document)]


def test_service_that_is_down_is_named_also_without_calls() -> None:
    document = graph(idle=("a", "b"))
    document["Services"][1] |= {"State": "down", "Why": "no instance passes"}
    assert "down: b: no instance passes" in render_graph(document, Page()).plain


def test_tree_lists_callees_under_callers_busiest_first() -> None:
    found = texts(
        graph(edge("web", "stock", 3), edge("web", "orders"), edge("orders", "ledger"), down=("stock",))
    )
    assert found == [
        "web  ×2",
        "├─▶ orders  ×2",
        "│   └─▶ ledger  ×2",
        "└─▶ stock  1/2 up",
    ]


def test_service_subtree_is_expanded_once() -> None:
    found = texts(graph(edge("a", "c"), edge("b", "c"), edge("c", "d")))
    assert found == ["a  ×2", "└─▶ c  ×2", "    └─▶ d  ×2", "b  ×2", "└─▶ c  ×2  ↑"]


def test_call_cycle_is_rendered() -> None:
    assert texts(graph(edge("a", "b"), edge("b", "a"))) == ["a  ×2", "└─▶ b  ×2", "    └─▶ a  ×2  ↑"]


def test_split_shows_subset_percentages() -> None:
    found = texts(graph(edge("web", "orders", 100, v1=95, v2=5)))
    assert found == ["web  ×2", "└─▶ orders  ×2", "    ∙ v1  95%", "    ∙ v2  5%"]


def test_services_without_calls_are_listed() -> None:
    assert texts(graph(idle=("a", "b"))) == ["no calls: a, b"]


def test_edge_shows_its_figures_in_columns() -> None:
    line = render_graph(graph(edge("web", "orders", 300, 0.021)), Page()).plain.splitlines()[-1]
    assert " ".join(line.split()) == "└─▶ orders ×2 10.0/s 2.1 % 0 % 1.5 ms 12.0 ms ▇▇▇▇▇▇▇▇"


def test_graph_shows_abandoned_calls_and_open_connections() -> None:
    hung = {"GivenUp": 15, "GivenUpRate": 0.5, "Open": 3, "Waiting": 3, "State": "failing", "Why": "hangs"}
    pooled = {"Open": 5, "RequestBytes": 1200, "ResponseBytes": 30_100_000, "State": "ok"}
    found = graph(edge("web", "orders") | hung, edge("web", "db", 0) | pooled)
    assert render_graph(found, Page()).plain.splitlines() == [
        "calls of the last 30s  requests  errors  given up     p50      p99",
        "web  ×2",
        "├─▶ orders  ×2            1.0/s     0 %    50.0 %  1.5 ms  12.0 ms  ▇▇▇▇▇▇▇▇",
        "│   3 open (3 waiting)",
        "└─▶ db  ×2",
        "    5 open, 1.2 kB sent, 30.1 MB received",
        "failing: web ▶ orders: hangs",
    ]
    assert '12.0 ms\\n50.0 % given up\\n3 open", penwidth=5.0, color=red' in to_dot(found)
    assert '5 open", penwidth=1.0, color=black' in to_dot(found)


@pytest.mark.parametrize("length", [5, 22, 40, 128])
def test_long_names_do_not_truncate_statistics(
    fake: FakeRegistry, capsys: Any, monkeypatch: pytest.MonkeyPatch, length: int
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    found = graph(edge("web", "q" * length), edge("web", "db"))
    fake.answers(found)
    assert run(["graph"]) == 0
    (piped,) = (it for it in capsys.readouterr().out.splitlines() if "q" * length in it)
    assert "1.5 ms  12.0 ms" in piped and (len(piped) <= 80 or length >= 40)
    drawn = render_graph(found, Page(80, wraps=True)).plain
    assert max(map(len, drawn.splitlines())) <= 80
    assert (drawn.count("q") - 1, drawn.count("1.5 ms  12.0 ms")) == (length, 2)  # one q is in "requests"


@pytest.mark.parametrize(("window", "shown"), [("3600s", "1h"), ("600s", "10m"), ("90s", "1m30s")])
def test_long_time_window_is_shown_in_readable_units(window: str, shown: str) -> None:
    assert render_graph(graph() | {"Window": window}, Page()).plain.startswith(f"calls of the last {shown} ")


def test_numbers_are_formatted_readably() -> None:
    assert [format_rate(0.01), format_rate(0.5), format_rate(12345)] == ["<0.1/s", "0.5/s", "12.3k/s"]
    assert [format_bytes(999), format_bytes(1500), format_bytes(2 * 10**9)] == ["999 B", "1.5 kB", "2.0 GB"]
    assert [format_percent(0), format_percent(0.0004), format_percent(0.5)] == ["0 %", "0.04 %", "50.0 %"]
    assert [format_ms(1.234), format_ms(250.4), format_ms(1234)] == ["1.2 ms", "250 ms", "1.23 s"]


def test_graphviz_output_escapes_quotes_in_service_names() -> None:
    found = to_dot(graph(edge('a"b', "c", error_rate=0.2)))
    assert '"a\\"b" -> "c" [label="1.0/s\\n20.0 % errors\\np99 12.0 ms"' in found
    assert "color=red" in found
    assert found.count("{") == found.count("}") == 1


def test_graph_command_works_against_real_registry(capsys: Any) -> None:
    with running_dev("--node-name", "n1") as dev:
        definition = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}}
        dev.ok("PUT", "/v1/agent/service/register", definition)
        assert run(["graph", "--http-addr", dev.http]) == 0
        assert "no calls: web" in capsys.readouterr().out
        assert run(["graph", "--format", "json", "--http-addr", dev.http]) == 0
        assert json.loads(capsys.readouterr().out)["Edges"] == []
        assert run(["graph", "--format", "dot", "--http-addr", dev.http]) == 0
        assert capsys.readouterr().out.startswith("digraph")
        assert run(["graph", "--window", "2h", "--http-addr", dev.http]) == 1
        assert "must be from 1s to " in capsys.readouterr().err
