"""The bench of all commands and of the UI's routes."""

import re

import pytest

from bench.mesh import CHECKOUT
from bench.wide import cases, run, table
from registry.api.route_table import RouteTable
from registry.api.routes import ROUTES
from tests.support.processes import children
from tools.command_tree import leaves

LINES = (*cases.FIRST_COMMANDS, *cases.LAST_COMMANDS)


def begins_with(line, words):
    return f"{line} ".startswith(f"{words} ")


def test_each_command_is_timed_or_left_out_for_a_reason():
    commands = leaves()
    left_out = [name.strip() for names in cases.LEFT_OUT.values() for name in names.split(",")]
    timed = {name for name in commands if any(begins_with(line, name) for line in LINES)}
    excused = {name for name in commands if any(begins_with(name, words) for words in left_out)}
    assert timed == commands.keys() - excused
    assert all(any(begins_with(name, words) for name in commands) for words in left_out)


def test_each_route_that_the_ui_reads_by_a_fixed_path_is_timed():
    routes = RouteTable(ROUTES)
    timed = {routes.route("GET", "/v1/" + route.partition("?")[0])[0].path for route in cases.ROUTES}
    scripts = "".join(file.read_text() for file in (CHECKOUT / "registry/ui/static").rglob("*.js"))
    read = {
        routes.route("GET", f"/v1/{path}")[0].path for path in re.findall(r'(?<!\.)\bget\("(.+?)"', scripts)
    }
    assert "/v1/mesh/picture" in read
    assert read <= timed


def test_table_begins_with_the_dearest_case_and_marks_steep_growth():
    def spent(server_s, failure=""):
        return {"wall_s": 10, "command_s": 0.05, "server_s": server_s, "failure": failure}

    small = {run.IDLE: spent(0.1), "tiny": spent(0.001), "linear": spent(0.1), "square": spent(0.1)}
    large = {run.IDLE: spent(1), "tiny": spent(0.09), "linear": spent(1), "square": spent(10)}
    small["broken"] = spent(0.001)
    large["broken"] = spent(0.5, "why")
    assert table.markdown({"100": small, "1000": large}).splitlines()[2:] == [
        "| `square` | 10,000 | 50 | 100 | 10,000 | 50 | 10,000 | 100×, steep |",
        "| `linear` | 10,000 | 50 | 100 | 10,000 | 50 | 1,000 | 10× |",
        "| `broken` | 10,000 | 50 | 1 | 10,000 | 50 | 500 |  |",
        "| `tiny` | 10,000 | 50 | 1 | 10,000 | 50 | 90 |  |",
        "",
        "The server's CPU includes its upkeep during the wall time: 1% and 10% of a core.",
        "`broken` failed with 1000 services: why",
    ]


@pytest.mark.long
def test_every_case_works_and_no_process_is_left(monkeypatch):
    monkeypatch.setattr(run, "GROWTH", 1)
    before = children()
    (found,) = run.measure(12, CHECKOUT, "", lambda _: None).values()
    assert children() == before
    assert len(found) == 1 + len(LINES) + len(cases.ROUTES)
    assert {title: figures["failure"] for title, figures in found.items() if figures["failure"]} == {}
    assert found["weft plan mesh"]["command_s"] > 0 < found["weft plan mesh"]["server_s"]
