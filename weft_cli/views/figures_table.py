"""Lays out the tables of `weft graph` and `weft top`. It never cuts a name or a figure."""

import textwrap
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from weft.kernel.escape import printable

GAP = "  "


class Page(NamedTuple):
    """The output's width, and whether lines wrap. They do not in a pipe, so that `grep` sees whole lines."""

    width: int = 80
    wraps: bool = False

    @classmethod
    def from_console(cls, console: Console) -> Page:
        return cls(console.width, console.is_terminal)

    def wrap_text(self, text: str, style: str = "", indent: str = "", hanging: str = "  ") -> list[Text]:
        text = printable(text)
        if not self.wraps:
            return [Text(indent + text, style)]
        room = max(20, self.width - len(indent + hanging))
        first, *rest = textwrap.wrap(text, room, break_on_hyphens=False) or [""]
        return [Text(indent + first, style), *(Text(indent + hanging + line, style) for line in rest)]


class Row(NamedTuple):
    names: Sequence[str]
    cells: Mapping[str, str]  # by heading
    style: str = ""
    remarks: Sequence[str] = ()  # lines below the row
    indent: str = GAP  # the prefix of each remark
    styles: Mapping[str, str] = {}  # the styles of single cells, by heading


def render_table(
    page: Page, names: Sequence[str], figures: Sequence[str], rows: Sequence[Row], spare: str
) -> list[list[Text]]:
    """Returns a list of lines for the header and for each row. On a narrow page, drops the column `spare`. If
    a row still does not fit the terminal, its names get a line of their own."""
    header = Row(names, {figure: figure for figure in figures}, "dim")
    rows = [row._replace(names=[printable(name) for name in row.names]) for row in (header, *rows)]
    widths = {figure: max(len(row.cells.get(figure, "")) for row in rows) for figure in figures}
    aligned = [row.names for row in rows if row.cells or len(names) > 1]
    name_widths = [max(map(cell_len, column)) for column in zip(*aligned, strict=True)]
    if _total_width([*name_widths, *widths.values()]) > page.width:
        widths.pop(spare, None)
    if page.wraps:
        name_widths = _fit_columns(aligned, page.width - len(GAP) - _total_width([*widths.values()]))
    return [_render_row(page, row, name_widths, widths) for row in rows]


def _total_width(widths: Sequence[int]) -> int:
    return sum(widths) + len(GAP) * (len(widths) - 1)


def _fit_columns(names: Sequence[Sequence[str]], room: int) -> list[int]:
    """Returns column widths within `room` that hold as many names as possible, shortest first."""
    widths = [0] * len(names[0])
    for needed in sorted(([*map(cell_len, row_names)] for row_names in names), key=sum):
        if _total_width(wider := [*map(max, widths, needed, strict=False)]) <= room:
            widths = wider
    return widths


def _render_row(page: Page, row: Row, name_widths: Sequence[int], widths: Mapping[str, int]) -> list[Text]:
    padded = (
        name + " " * (width - cell_len(name)) for name, width in zip(row.names, name_widths, strict=True)
    )
    names = GAP.join(padded)
    room = _total_width(name_widths)
    lines = [Text(names, row.style)]
    if cell_len(names) > room and page.wraps:
        lines = page.wrap_text(GAP.join(row.names), row.style)
        lines += [Text(row.indent[:room].ljust(room), row.style)] if row.cells else []
    if row.cells:
        for heading, width in widths.items():
            text = row.cells.get(heading, "")
            lines[-1].append(GAP + (text.rjust(width) if heading else text), row.styles.get(heading))
    for line in lines:
        line.rstrip()
    return lines + [
        line for remark in row.remarks if remark for line in page.wrap_text(remark, "dim", row.indent, "")
    ]


def join_lines(lines: Sequence[Text]) -> Text:
    return Text("\n", no_wrap=True, overflow="ellipsis").join(lines)
