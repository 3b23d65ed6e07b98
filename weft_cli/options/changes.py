"""The options of commands that change config entries."""

from collections.abc import Callable
from pathlib import Path

import click
from click.core import ParameterSource
from click.decorators import FC

from weft.protocol.change_risks import Risk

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


def strict_options(text: str) -> Callable[[FC], FC]:
    risks = [risk.value for risk in Risk]
    strict = click.option("--strict", is_flag=True, help=text)
    accept = click.option(
        "--accept",
        type=click.Choice(risks),
        multiple=True,
        metavar="RISK",
        help=f"Accept this risk: {', '.join(risks)}. Repeat it for several.",
    )
    return lambda command: strict(accept(command))
