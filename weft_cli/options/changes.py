"""The options of commands that change config entries."""

from collections.abc import Callable
from pathlib import Path

import click
from click.core import ParameterSource
from click.decorators import FC

from weft.protocol.changes import INTENTS, acceptance_error
from weft.protocol.overrides import id_error

note_option = click.option(
    "--note", default="", metavar="TEXT", help="The reason, for `weft config history`."
)
modify_index_option = click.option(
    "--modify-index", type=click.IntRange(min=0), default=0, metavar="N", help="The index that --cas expects."
)
force_option = click.option("--force", is_flag=True, help="Replace files that differ.")


def note_query(note: str) -> dict[str, str]:
    return {"note": note} if note else {}


def cas_query(cas: bool, modify_index: int | None) -> dict[str, str]:
    """Raises UsageError for an index without --cas, because the write would have no condition."""
    if cas:
        return {"cas": str(modify_index)}
    if click.get_current_context().get_parameter_source("modify_index") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--modify-index needs --cas")
    return {}


def folder_options(command: FC) -> FC:
    folder = click.argument("directory", type=click.Path(path_type=Path), metavar="DIR")
    owner = click.option(
        "--owner", default="", metavar="NAME", help="Record NAME as the owner of the entries."
    )
    prune = click.option(
        "--prune", is_flag=True, help="Delete the entries of --owner that DIR no longer has."
    )
    return folder(owner(prune(command)))


def accept_option(check: Callable[[str], str] = id_error, text: str = "") -> Callable[[FC], FC]:
    """`check` returns what is wrong with a value, or ""."""

    def validate(
        _context: click.Context, _option: click.Parameter, values: tuple[str, ...]
    ) -> tuple[str, ...]:
        for problem in filter(None, map(check, values)):
            raise click.BadParameter(problem)
        return values

    return click.option(
        "--accept",
        multiple=True,
        callback=validate,
        allow_from_autoenv=False,
        metavar="ID",
        help=f"Accept exactly what the refusal with this id has listed. {text}".strip(),
    )


def strict_options(text: str) -> Callable[[FC], FC]:
    strict = click.option("--strict", is_flag=True, help=text)
    accept = accept_option(
        acceptance_error, f"Or accept a risk: {', '.join(INTENTS)}. Repeat it for several."
    )
    return lambda command: strict(accept(command))
