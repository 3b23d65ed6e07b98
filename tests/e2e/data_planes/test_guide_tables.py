"""The tables of the reference say what the matrix asserts. `pytest --rewrite` writes them."""

import textwrap

from tests.e2e.data_planes.data_plane_mesh import ENVOY_TO_SERVERS, SERVERS
from tests.e2e.data_planes.scenarios import SCENARIOS
from tests.e2e.data_planes.scenarios.shared import CALLERS
from tests.support.sources import PROJECT

PAGE = PROJECT / "docs/reference/data-planes.md"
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


def _within_sentence(title):
    """The title with a small first letter, unless it begins with a name such as TCP or WebSocket."""
    is_name = any(letter.isupper() for letter in title.split()[0][1:])
    return title if is_name else title[0].lower() + title[1:]


def _sentence(opening, scenarios):
    titles = (_within_sentence(it.title) for it in scenarios)
    return textwrap.fill(f"{opening}: {'; '.join(titles)}.", 150, break_on_hyphens=False) + "\n"


def _sentences():
    """The features that no table lists, because they differ nowhere."""
    alike = [it for it in SCENARIOS if not any(map(it.difference, it.columns))]
    everywhere = [it for it in alike if set(CALLERS) <= set(it.columns)]
    between_proxies = [it for it in alike if it not in everywhere]
    return (
        _sentence("These work alike in every combination that is tested", everywhere),
        _sentence("These work alike between proxies, and do not apply to gRPC's clients", between_proxies),
    )


def _table(title, columns):
    shown = [it for it in SCENARIOS if any(it.difference(at) for at in columns if at in it.columns)]
    rows = [[title, *map(str, columns)], ["---"] * (len(columns) + 1)]
    rows += ([it.title, *(_cell(it, at) for at in columns)] for it in shown)
    return "".join(f"| {' | '.join(row)} |\n" for row in rows) if shown else ""


def test_guide_tables_match_test_matrix(request):
    notes = "".join(f"{number}. {why}\n" for number, why in enumerate(NOTES, 1))
    tables = "\n".join(
        filter(None, (*map(_table, GROUPS, GROUPS.values(), strict=False), notes, *_sentences()))
    )
    text = PAGE.read_text()
    current = text.partition(BEGIN)[0] + BEGIN + tables + END + text.partition(END)[2]
    if request.config.getoption("--rewrite"):
        PAGE.write_text(current)
    assert PAGE.read_text() == current, "run this test with --rewrite"
