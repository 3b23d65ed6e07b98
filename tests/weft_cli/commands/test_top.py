"""`weft top` and `weft catalog instances` show where calls fail, and since when."""

import json
import socket
from typing import Any

import pytest

from tests.weft_cli.fake_api import FakeRegistry
from tests.weft_cli.figures import QUIET, WELL
from weft.api_client.client import ApiClient
from weft_cli.commands import catalog
from weft_cli.program import run
from weft_cli.views.figures_table import Page
from weft_cli.views.top import render_screen

BEGAN, UNTIL = "2026-03-01T09:55:50Z", "2026-03-01T10:00:00Z"
SERVICE = "/v1/mesh/service/orders"


def row(state: str = "ok", errors: float = 0.0, **more: Any) -> dict[str, Any]:
    figures = {"Requests": 300, "RequestsPerSecond": 10.0, "ErrorRate": errors, "GivenUpRate": 0.0}
    figures |= {"Refused": 0, "RefusedRate": 0.0, "P50Ms": 1.5, "P99Ms": 12.0, "Waiting": 0}
    return {**QUIET, **WELL, **figures, "State": state, "Why": f"it is {state}", **more}


def mesh() -> dict[str, Any]:
    return {
        "Window": "30s",
        "Until": UNTIL,
        "Notes": [],
        "Services": [row("failing", 0.2, Name="orders", Origin=True, FailingSince=BEGAN), row(Name="web")],
        "Edges": [
            row("denied", Source="job", Destination="orders", Refused=300, RefusedRate=1.0),
            row(Source="orders", Destination="db", Requests=0, Open=5, RequestBytes=12, ResponseBytes=3000),
            row("failing", 0.2, Source="web", Destination="orders", Retries=3, Ejections=1, FailedMirrors=2),
        ],
        "RefusedHosts": [{"Source": "orders", "Host": "example.com:443", "Requests": 7}],
    }


def orders(count: int = 2) -> dict[str, Any]:
    well = [
        row(ID=f"orders-{number}", Node="n1", Status="passing", EjectedBy=0, CallerStates={})
        for number in range(1, count)
    ]
    sick = row("failing", 0.4, ID="orders-0", Node="n1", Status="passing", EjectedBy=2, FailingSince=BEGAN)
    sick["CallerStates"] = {"ejected": 2}
    return {
        "Notes": [],
        "Instances": [*well, sick],
        "Routes": [
            row("failing", 0.2, Source="web", Route="orders/0", Target="v2.orders.default.default.dc1")
        ],
        "Methods": [row("failing", 0.2, Method="shop.Orders/Get")],
    }


@pytest.fixture
def top(fake: FakeRegistry, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv("COLUMNS", "80")
    fake.answers(mesh())
    fake.answers(orders(), SERVICE)

    def typed(*words: str) -> str:
        assert run(["top", *words]) == 0
        return capsys.readouterr().out

    return typed


def test_long_time_window_shows_when_failures_began_but_no_duration(top: Any, fake: FakeRegistry) -> None:
    fake.answers(mesh() | {"Window": "3600s"})
    assert "failures begin at orders, from 09:55:50Z, may have recovered" in top("--window", "1h")


def test_top_lists_instances_routes_and_methods_of_service_worst_first(top: Any) -> None:
    assert top("orders").splitlines() == [
        "30s until 2026-03-01T10:00:00Z: 1 failing, 1 denied, 1 ok",
        "failures begin at orders, since 09:55:50Z (4m10s)",
        "",
        "source  destination  state    requests  errors  given up  refused      p99",
        "web     orders       failing    10.0/s  20.0 %       0 %      0 %  12.0 ms",
        "  it is failing",
        "  3 retries, 1 ejection, 2 failed mirrors",
        "job     orders       denied     10.0/s     0 %       0 %  100.0 %        -",
        "  it is denied",
        "orders  db           ok",
        "  5 open, 12 B sent, 3.0 kB received",
        "",
        "instance  node  state    requests  errors  given up     p50      p99",
        "orders-0  n1    failing    10.0/s  40.0 %       0 %  1.5 ms  12.0 ms",
        "  failing since 09:55:50Z (4m10s); it is failing",
        "orders-1  n1    ok         10.0/s     0 %       0 %  1.5 ms  12.0 ms",
        "",
        "route                      state    requests  errors  given up     p50      p99",
        "web: orders/0 ▶ v2.orders  failing    10.0/s  20.0 %       0 %  1.5 ms  12.0 ms",
        "  it is failing",
        "",
        "method           state    requests  errors  given up     p50      p99",
        "shop.Orders/Get  failing    10.0/s  20.0 %       0 %  1.5 ms  12.0 ms",
        "  it is failing",
        "",
        "egress refused: orders ▶ example.com:443, 7 calls",
    ]


def test_top_shows_queued_handed_back_and_shed_calls_above_zero(top: Any, fake: FakeRegistry) -> None:
    edges = [
        row(Source="web", Destination="orders", Queued=4, HandedBack=1200, Shed=7),
        row(Source="web", Destination="stock", Queued=0, HandedBack=0, Shed=0),
    ]
    fake.answers(mesh() | {"Edges": edges})
    remarks = [it for it in top("--once").splitlines() if it.startswith("  ")]
    assert remarks == ["  4 queued, 1,200 handed back, 7 shed"]


def test_json_output_has_graph_and_service_stats_for_same_time_window(top: Any, fake: FakeRegistry) -> None:
    found = top("orders", "--format", "json", "--window", "10m", "--at", "1772359200")
    assert json.loads(found) == mesh() | {"Service": orders()}
    assert ["?window=10m&at=1772359200" in it for it in fake.asked] == [True, True]


def test_top_shows_the_edges_if_the_details_are_refused(top: Any, fake: FakeRegistry) -> None:
    edge = row(Source="web", Destination="orders")
    fake.answers(mesh() | {"Services": [row(Name="orders")], "Edges": [edge], "RefusedHosts": []})
    fake.answers(b"No cluster leader", SERVICE, status=500)
    _, note, _, line = top("orders", "--sort", "given-up").splitlines()
    assert note == "Instances, routes and methods are missing: No cluster leader."
    assert " ".join(line.split()) == "web orders ok 10.0/s 0 % 0 % 1.5 ms 12.0 ms"


def test_long_instance_table_is_truncated_so_other_tables_fit_on_screen() -> None:
    found = mesh() | {"Service": orders(500)}
    found["Service"]["Methods"][0]["Method"] = "shop." + "Long" * 15 + "/Get"
    lines = render_screen(found, "state", False, 30, Page(80, wraps=True)).plain.splitlines()
    assert len(lines) <= 30 and max(map(len, lines)) <= 80
    for part in ("orders-0", "more; --once prints all", "orders/0", "Long/Get", "example.com:443"):
        assert any(part in it for it in lines), part


@pytest.fixture
def instances(fake: FakeRegistry, capsys: pytest.CaptureFixture[str]) -> Any:
    node = {"Node": "n1", "Address": "10.0.0.1"}
    services = [{"ID": f"orders-{it}", "Address": "", "Port": 80} for it in range(2)]
    fake.answers([{"Node": node, "Service": it, "Checks": []} for it in services])
    fake.answers([], UNROUTED)

    def typed() -> tuple[list[str], str]:
        assert run(["catalog", "instances", "orders"]) == 0
        out, err = capsys.readouterr()
        return [" ".join(it.split()[4:]) for it in out.splitlines()], err

    return typed


PLAIN = ["Checks", "0 passing", "0 passing"]
UNROUTED = "/v1/mesh/unrouted/orders"


def test_catalog_instances_flags_instance_that_fails_calls(instances: Any, fake: FakeRegistry) -> None:
    fake.answers(orders(), SERVICE)
    assert instances() == (["Checks Calls", "0 passing 40.0 % fail, ejected", "0 passing"], "")
    seen = orders()["Instances"][0] | {"CallerStates": {"not_responding": 1, "busy": 2}}
    fake.answers({"Instances": [seen]}, SERVICE)
    assert instances() == (["Checks Calls", "0 passing", "0 passing not responding, busy"], "")
    fake.answers({"Instances": orders()["Instances"][:1]}, SERVICE)
    assert instances() == (PLAIN, "")


def test_catalog_instances_says_which_get_no_calls(instances: Any, fake: FakeRegistry) -> None:
    fake.answers({"Instances": []}, SERVICE)
    row = {"Node": "n1", "ID": "orders-1", "Reason": "no route leads to it", "Unserved": []}
    fake.answers([row], UNROUTED)
    assert instances() == (["Checks Calls", "0 passing", "0 passing none: no route leads to it"], "")
    fake.answers([row | {"Unserved": ["subset v1 of orders"]}], UNROUTED)
    assert "warning: calls to orders go to subset v1 of orders, where no instance" in instances()[1]
    for status in 403, 404, 500:
        fake.answers("no", UNROUTED, status=status)
        assert instances() == (PLAIN, "")


@pytest.mark.parametrize("status", [403, 500, 503])
def test_catalog_instances_works_without_call_statistics(
    instances: Any, fake: FakeRegistry, status: int
) -> None:
    fake.answers("no", SERVICE, status=status)
    rows, err = instances()
    assert (rows, "the leader does not answer" in err) == (PLAIN, status >= 500)


def test_catalog_instances_does_not_wait_for_unresponsive_leader(
    instances: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catalog, "STATS_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        monkeypatch.setattr(ApiClient, "fresh_copy", lambda _, seconds: ApiClient(address, timeout_s=seconds))
        assert instances() == (
            PLAIN,
            "failed calls and ejections are not shown: the leader does not answer\n",
        )
