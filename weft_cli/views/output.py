"""Prints the output of commands as tables or JSON, and escapes text that comes from users."""

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click
import orjson

from weft.kernel.escape import printable, printable_json
from weft.telemetry import journal

from . import progress

UNCHANGED = "unchanged"
CLIENT_KEY = "weft.api"  # the key of the command's ApiClient in click's `context.meta`


def format_option[F: Callable[..., Any]](
    *forms: str, what: str = "The output format.", **settings: Any
) -> Callable[[F], F]:
    """Adds `--format`, given to the command as `form`. The first form is the default."""
    return click.option(
        "--format",
        "form",
        type=click.Choice(forms),
        default=forms[0],
        show_default=True,
        help=what,
        **settings,
    )


def takes_format[F: Callable[..., Any]](function: F) -> F:
    return format_option("text", "json")(function)


def prints_json[F: Callable[..., Any]](function: F) -> F:
    return format_option("json", what="The output is always JSON.", expose_value=False)(function)


def say(*lines: str, err: bool = False) -> None:
    text = "\n".join(map(printable, lines))
    if err and text.startswith("warning: "):
        text = journal.for_stderr(text, "warning")
    with progress.hidden():
        click.echo(text, err=err)


def report(
    *lines: str, has_changed: bool, form: str = "text", facts: Mapping[str, object] | None = None
) -> None:
    """Prints the result of a set-up command, with whether it changed anything, for scripts to test.

    As text, it prints `lines`, and the line "unchanged" if nothing changed. As JSON, it prints `Changed` and
    the `facts`.
    """
    document = {"Changed": has_changed, **(facts or {})}
    show_result(form, document, *lines, *(() if has_changed else (UNCHANGED,)))


def show_json(document: object) -> None:
    with progress.hidden():
        click.echo(printable_json(orjson.dumps(document, option=orjson.OPT_INDENT_2)))


def show_text(value: str | bytes) -> None:
    """Prints a multi-line value. It is escaped for a terminal, and unchanged for a pipe or a file."""
    if sys.stdout.isatty():
        text = value if isinstance(value, str) else value.decode(errors="backslashreplace")
        value = printable(text, keeps_lines=True)
    with progress.hidden():
        click.echo(value, color=True)


def show_result(form: str, document: object, *lines: str) -> None:
    if form == "json":
        show_json(document)
    else:
        say(*lines)


def show(
    form: str, document: object, columns: Sequence[str], rows: Sequence[Sequence[object]], none: str = ""
) -> None:
    """Prints the document as JSON, or the rows as a table. `none` is the message for an empty table."""
    if form == "json":
        show_json(document)
    elif rows:
        say(*format_table(columns, rows))
    if not warn_if_acl_filtered(is_empty=not rows) and not rows and none and form != "json":
        say(none, err=True)


def warn_if_acl_filtered(*, is_empty: bool) -> bool:
    """Warns once that ACLs may have hidden rows. Returns whether it warned."""
    context = click.get_current_context(silent=True)
    api = context.meta.get(CLIENT_KEY) if context else None
    if context is None or api is None or not (why := api.acl_filter_hint(is_empty=is_empty)):
        return False
    say(why, err=True)
    del context.meta[CLIENT_KEY]
    return True


def format_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> list[str]:
    lines = [list(columns), *([printable(str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    ]
