"""`weft config history`, `diff`, `undo` and `export`."""

from pathlib import Path

import click

from weft.answers.config import Undone
from weft.api_client.client import ApiClient
from weft.protocol.changes import KEY_KEPT_DAYS

from ..client.api_options import api_options
from ..client.enforcement import enforced_option
from ..client.writes import write
from ..folders.files import write_folder
from ..options.changes import force_option, note_option, note_query
from ..views.changes import HISTORY_COLUMNS, change_lines, format_entry_count, history_row, name_of
from ..views.output import show, show_result, takes_format, warn_if_acl_filtered
from ..views.progress import working

_number = click.argument("number", type=click.IntRange(min=1), metavar="CHANGE")


@click.command()
@click.argument("kind", default="")
@click.argument("name", default="")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    metavar="N",
    help="List at most N changes.",
)
@api_options
@takes_format
def history(api: ApiClient, form: str, kind: str, name: str, limit: int) -> None:
    """List who changed entries, and when. KIND and NAME select entries."""
    kind, _, named = kind.partition("/")
    changes = api.get("/v1/mesh/changes", kind=kind, name=name or named, limit=str(limit))
    show(form, changes, HISTORY_COLUMNS, list(map(history_row, changes)), "no changes")


@click.command()
@_number
@api_options
@takes_format
@working("Reading the change")
def diff(api: ApiClient, form: str, number: int) -> None:
    """Show the fields that a CHANGE of the history has changed."""
    change = api.get(f"/v1/mesh/change/{number}")
    show_result(form, change, *change_lines(change))


@click.command()
@_number
@click.option("--force", is_flag=True, help="Undo even if the old destination is not known to serve.")
@note_option
@enforced_option
@api_options
@takes_format
@working("Undoing the change")
def undo(api: ApiClient, form: str, number: int, force: bool, note: str) -> None:
    """Restore the entries as they were before a CHANGE of the history.

    The command refuses if that would overwrite a later change.
    """
    done: Undone = write(api, "PUT", f"/v1/mesh/undo/{number}", note_query(note), {"Force": force})["Result"]
    if done["Number"]:
        show_result(form, done, f"Change {number} is undone by change {done['Number']}.")
    elif not done["Kept"]:
        show_result(form, done, f"No change: the entries are as they were before change {number}.")
    if kept := ", ".join(map(name_of, done["Kept"])):
        raise click.ClickException(
            f"failed to restore {kept}: old keys are kept for at most {KEY_KEPT_DAYS} days; write it again"
        )


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False), metavar="DIR")
@click.option("--owner", default="", metavar="NAME", help="Write only the entries of this owner.")
@force_option
@api_options
@takes_format
@working("Exporting the entries")
def export(api: ApiClient, form: str, directory: Path, owner: str, force: bool) -> None:
    """Write the current entries into a folder for `weft plan` and `weft apply`.

    A placeholder stands for each private key. An apply to the same cluster keeps that key.
    """
    entries = api.get("/v1/mesh/entries", owner=owner)
    datacenter = api.get("/v1/catalog/datacenters")[0]
    files = list(map(str, write_folder(directory, entries, force=force, datacenter=datacenter)))
    summary = f"Exported {format_entry_count(len(entries))} to {directory}."
    show_result(form, {"Files": files}, *files, summary)
    warn_if_acl_filtered(is_empty=not entries)


COMMANDS = (history, diff, undo, export)
