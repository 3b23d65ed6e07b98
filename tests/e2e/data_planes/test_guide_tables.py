"""The tables of the guide say what the matrix asserts. `pytest --rewrite` writes them."""

import textwrap

from tests.e2e.data_planes.data_plane_mesh import ENVOY_TO_SERVERS, SERVERS
from tests.e2e.data_planes.scenarios import SCENARIOS
from tests.e2e.data_planes.scenarios.shared import CALLERS
from tests.support.sources import PROJECT

PAGE = PROJECT / "docs/guides/data-planes.md"
BEGIN, END = "<!-- matrix -->\n", "<!-- end of matrix -->\n"
NOTES = list(dict.fromkeys(it.why for scenario in SCENARIOS for it in scenario.differences))
GROUPS = {
    "Proxies and gRPC clients": CALLERS,
    "gRPC servers": SERVERS,
    "Envoy and gRPC servers": ENVOY_TO_SERVERS,
}


def _cell(scenario, column):
    if difference := scenario.difference(column):
        return f"**{difference.cell}** ({NOTES.index(difference.why) + 1})"
    return "yes" if column in scenario.columns else "n/a"


def _cells(scenario, columns):
    return [_cell(scenario, at) for at in columns] if columns[0] in scenario.columns else []


def _works_everywhere(scenario):
    return all(cell == "yes" for columns in GROUPS.values() for cell in _cells(scenario, columns))


def _sentence():
    titles = (it.title[0].lower() + it.title[1:] for it in SCENARIOS if _works_everywhere(it))
    text = f"These work alike in every combination that is tested: {'; '.join(titles)}."
    return textwrap.fill(text, 150, break_on_hyphens=False) + "\n"


def _table(title, columns):
    shown = [it for it in SCENARIOS if _cells(it, columns) and not _works_everywhere(it)]
    rows = [[title, *map(str, columns)], ["---"] * (len(columns) + 1)]
    rows += ([it.title, *_cells(it, columns)] for it in shown)
    return "".join(f"| {' | '.join(row)} |\n" for row in rows) if shown else ""


def test_guide_tables_match_test_matrix(request):
    notes = "".join(f"{number}. {why}\n" for number, why in enumerate(NOTES, 1))
    tables = "\n".join(
        filter(None, (*map(_table, GROUPS, GROUPS.values(), strict=False), notes, _sentence()))
    )
    text = PAGE.read_text()
    current = text.partition(BEGIN)[0] + BEGIN + tables + END + text.partition(END)[2]
    if request.config.getoption("--rewrite"):
        PAGE.write_text(current)
    assert PAGE.read_text() == current, "run this test with --rewrite"
