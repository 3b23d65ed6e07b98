"""The tables of the guide say what the matrix asserts. `pytest --rewrite` writes them."""

from tests.e2e.data_planes.data_plane_mesh import ENVOY_TO_SERVERS, SERVERS
from tests.e2e.data_planes.scenarios import CALLERS, SCENARIOS
from tests.support.sources import PROJECT

PAGE = PROJECT / "docs/guides/data-planes.md"
BEGIN, END = "<!-- matrix -->\n", "<!-- end of matrix -->\n"
NOTES = list(dict.fromkeys(it.why for scenario in SCENARIOS for it in scenario.differences))


def _cell(scenario, column):
    if difference := scenario.difference(column):
        return f"**{difference.cell}** ({NOTES.index(difference.why) + 1})"
    return "yes" if column in scenario.columns else "n/a"


def _table(title, columns):
    rows = [[title, *map(str, columns)], ["---"] * (len(columns) + 1)]
    rows += ([it.title, *(_cell(it, at) for at in columns)] for it in SCENARIOS if columns[0] in it.columns)
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def test_guide_tables_match_test_matrix(request):
    notes = "".join(f"{number}. {why}\n" for number, why in enumerate(NOTES, 1))
    groups = {
        "Proxies and gRPC clients": CALLERS,
        "gRPC servers": SERVERS,
        "Envoy and gRPC servers": ENVOY_TO_SERVERS,
    }
    tables = "\n".join((*map(_table, groups, groups.values()), notes))
    text = PAGE.read_text()
    current = text.partition(BEGIN)[0] + BEGIN + tables + END + text.partition(END)[2]
    if request.config.getoption("--rewrite"):
        PAGE.write_text(current)
    assert PAGE.read_text() == current, "run this test with --rewrite"
