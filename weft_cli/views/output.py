"""Prints the output of commands as tables or JSON, and escapes text that comes from users."""

import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click
import orjson

from weft.kernel.escape import printable, printable_json

ASKED = "weft.api"  # in a command's context: the Api that it asks
TEXT_ALIASES = ("table", "tree", "graph")  # what released versions call `--format text`
F = TypeVar("F", bound=Callable[..., Any])


class _Format(click.Choice[str]):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return super().convert("text" if value in TEXT_ALIASES else value, param, ctx)


def format_option(*forms: str, what: str = "The form of the output.", **settings: Any) -> Callable[[F], F]:
    """Adds `--format`, given to the command as `form`. The first form is the default."""
    return click.option(
        "--format", "form", type=_Format(forms), default=forms[0], show_default=True, help=what, **settings
    )


def takes_format(function: F) -> F:
    """Adds `--format text|json`."""
    return format_option("text", "json")(function)


def prints_json(function: F) -> F:
    """Adds `--format json` to a command that has no other form."""
    return format_option("json", what="The output is always JSON.", expose_value=False)(function)


def say(*lines: str, err: bool = False) -> None:
    """Prints each as one line, whatever it holds."""
    click.echo("\n".join(map(printable, lines)), err=err)


def show_json(document: object) -> None:
    click.echo(printable_json(orjson.dumps(document, option=orjson.OPT_INDENT_2)))


def show_text(value: str | bytes) -> None:
    """A value of many lines. A pipe or a file gets it as it is."""
    if sys.stdout.isatty():
        text = value if isinstance(value, str) else value.decode(errors="backslashreplace")
        value = printable(text, keeps_lines=True)
    click.echo(value, color=True)


def show_result(form: str, document: object, *lines: str) -> None:
    """What a command did: a sentence for people, the document for programs."""
    if form == "json":
        show_json(document)
    else:
        say(*lines)


def show(
    form: str, document: object, columns: Sequence[str], rows: Sequence[Sequence[object]], none: str = ""
) -> None:
    """Prints the document as JSON, or the rows under their columns. `none` says that there are no rows, as
    "no services"."""
    if form == "json":
        show_json(document)
    elif rows:
        _print([list(columns), *([printable(str(cell)) for cell in row] for row in rows)])
    if not tell_hidden(is_empty=not rows) and not rows and none and form != "json":
        say(none, err=True)


def tell_hidden(*, is_empty: bool) -> bool:
    """Says on stderr, once, that access control may have hidden rows. Answers whether it did."""
    context = click.get_current_context(silent=True)
    api = context.meta.get(ASKED) if context else None
    if context is None or api is None or not (why := api.why_missing(is_empty=is_empty)):
        return False
    say(why, err=True)
    del context.meta[ASKED]
    return True


def _print(lines: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        padded = (cell.ljust(width) for cell, width in zip(line, widths, strict=True))
        say("  ".join(padded).rstrip())
