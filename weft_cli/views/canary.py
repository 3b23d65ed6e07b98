"""Draws the progress of a canary in a terminal."""

from collections.abc import Iterator

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from weft.answers.traffic import CanaryEvent, CanaryFigures, ListedCanary

from .automatic_steps import candidate_of

BAR_CELLS = 40
HISTORY_LINES = 12
_STYLES = {"running": "cyan", "paused": "yellow", "promoted": "green"}  # other phases are red


def show_live(rows: Iterator[ListedCanary]) -> ListedCanary:
    row = next(rows)
    with Live(render(row), console=Console(), auto_refresh=False) as live:
        for row in rows:
            live.update(render(row), refresh=True)
    return row


def render(row: ListedCanary) -> Group:
    state = row.get("Status", {})
    phase = state.get("Phase", "")
    style = _STYLES.get(state.get("Phase", ""), "red")
    head = Text.assemble(
        (f"{row['Name']} → {candidate_of(row)}  ", "bold"),
        (phase, style),
        f"  step {state.get('Step', 0)} of {len(row['Steps'])}",
    )
    bar = _progress_bar(row, style)
    return Group(head, bar, _render_live_stats(row), _history_table(state.get("History", [])))


def _progress_bar(row: ListedCanary, style: str) -> Text:
    full = round(row["Weight"] / 100 * BAR_CELLS)
    marks = {max(1, round(step / 100 * BAR_CELLS)) - 1 for step in row["Steps"]}
    bar = Text()
    for cell in range(BAR_CELLS):
        if cell < full:
            bar.append("█", style)
        else:
            bar.append("┊" if cell in marks else "·", "dim")
    return bar.append(f"  {row['Weight']:g} %")


def _render_live_stats(row: ListedCanary) -> Text:
    live = row.get("Live")
    if not live:
        return Text("")
    seen = _format_stats(live) if live["Requests"] else "no calls yet"
    old = f"\nold version: {_format_stats(live['Old'])}" if live.get("Old", {}).get("Requests") else ""
    return Text(f"{seen}; {live['Next']}{old}")


def _format_stats(stats: CanaryFigures) -> str:
    return f"{stats['Requests']} calls, {stats['ErrorRate'] * 100:.2f} % failed, p99 {stats['P99Ms']:.1f} ms"


def _history_table(events: list[CanaryEvent]) -> Table:
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for event in events[-HISTORY_LINES:]:
        at = event["Time"].partition("T")[2][:8]
        weight = f"{event.get('Weight', 0):g} %"
        table.add_row(Text(at, "dim"), event["Event"], weight, Text(event.get("Reason", "")))
    return table
