"""`weft config`: writes, reads, lists and deletes config entries."""

from typing import Any

import click

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, UsageError

from ..client import writes
from ..client.api_options import api_options
from ..client.dead_ends import warn_of_dead_ends
from ..client.enforcement import enforced_option
from ..folders.files import entry_key
from ..options.aliases import flag_alias
from ..options.basic import input_label, read_text_or_stdin
from ..options.changes import accept_option, cas_query, modify_index_option, note_option, note_query
from ..views.output import UNCHANGED, prints_json, say, show, show_json, show_result, takes_format
from . import config_check_upgrade, config_history

ENTRY_BYTES_MAX = 256 * 1024  # the registry's limit


@click.group(commands=[*config_history.COMMANDS, config_check_upgrade.check_upgrade])
def command() -> None:
    """Manage config entries: routing, defaults, permissions, faults, limits."""


@command.command()
@click.argument("files", metavar="FILE...", nargs=-1, required=True)
@click.option(
    "--cas",
    is_flag=True,
    help="Write only if the entry is still at --modify-index. Index 0 means that the entry must not exist.",
)
@modify_index_option
@accept_option()
@note_option
@enforced_option
@api_options
@takes_format
def write(
    api: ApiClient,
    form: str,
    files: tuple[str, ...],
    cas: bool,
    modify_index: int,
    accept: tuple[str, ...],
    note: str,
) -> None:
    """Write config entries from files. Each FILE holds one entry in HCL or JSON; "-" is standard input.

    The command warns of a weakened guard, a setting without effect, and a route that leads nowhere.
    It refuses to weaken a guard that somebody else has stored, unless --cas shows that you have read it.
    The files are written one by one; `weft apply` writes all or none.
    """
    query = cas_query(cas, modify_index) | note_query(note) | {"gaps": "", "accept": accept}
    done = []
    has_changed = False
    for file, entry in [(file, _read_entry(file)) for file in files]:  # parse all before the first write
        try:
            written = writes.write(api, "PUT", "/v1/config", query, entry)
        except ApiError as refusal:
            raise click.ClickException(f"{input_label(file)}: {refusal.text or refusal}") from None
        kind, name = entry_key(entry)
        named = "/".join(filter(None, (kind, name)))
        if not written["Result"]:
            raise click.ClickException(f"{named} does not match modify index {modify_index}: read it again")
        done.append({"Kind": kind, "Name": name})
        has_changed |= written["Changed"]
        if form != "json":
            say(f"Config entry written: {named}")
    if form == "json":
        show_result(form, done, "")
    if not has_changed:
        say(UNCHANGED, err=form == "json")
    warn_of_dead_ends(api, ((entry["Kind"], entry["Name"]) for entry in done))


def _read_entry(file: str) -> dict[str, Any]:
    """Reads the config entry in `file`. Raises ClickException if unreadable, UsageError if malformed."""
    from weft.formats.hcl import loads

    try:
        text = read_text_or_stdin(file, "", ENTRY_BYTES_MAX)
    except ConfigError as error:
        raise click.ClickException(str(error)) from None
    entry = loads(text, input_label(file), bytes_max=ENTRY_BYTES_MAX)
    if not entry_key(entry)[0]:
        raise UsageError(f'{input_label(file)}: has no Kind; add one, such as Kind = "service-defaults"')
    return entry


@flag_alias("--kind", of="KIND")
@flag_alias("--name", of="NAME")
@command.command()
@click.argument("kind")
@click.argument("name")
@api_options
@prints_json
def read(api: ApiClient, kind: str, name: str) -> None:
    """Show the entry NAME of a KIND, such as service-router, as JSON."""
    show_json(_fetch_entry(api, kind, name))


@flag_alias("--kind", of="KIND")
@command.command("list")
@click.argument("kind", default="")
@click.option(
    "--filter",
    "expression",
    default="",
    metavar="EXPRESSION",
    help='List only matching entries, for example `Name matches "^web"`.',
)
@api_options
@takes_format
def list_all(api: ApiClient, form: str, kind: str, expression: str) -> None:
    """List all entries, or those of one KIND, such as service-router."""
    query = {"filter": expression} if expression else {}
    entries = api.call("GET", f"/v1/config/{kind}", query) if kind else _fetch_all_entries(api, query)
    rows = [(entry["Kind"], entry["Name"], entry["ModifyIndex"]) for entry in entries]
    none = f"no {'such ' if expression else ''}entries" + (f" of kind {kind}" if kind else "")
    show(form, entries, ("Kind", "Name", "ModifyIndex"), rows, none)


def _fetch_all_entries(api: ApiClient, query: dict[str, str]) -> list[dict[str, Any]]:
    from registry.config_entries.kinds import KINDS

    entries = []
    for kind in sorted(KINDS):
        try:
            entries += api.call("GET", f"/v1/config/{kind}", query)
        except ApiError as refusal:
            if not refusal.has_code(Code.UNKNOWN_KIND):
                raise
    return entries


@flag_alias("--kind", of="KIND")
@flag_alias("--name", of="NAME")
@command.command()
@click.argument("kind")
@click.argument("name")
@click.option("--cas", is_flag=True, help="Delete only if the entry is still at --modify-index.")
@modify_index_option
@accept_option()
@note_option
@enforced_option
@api_options
@takes_format
def delete(
    api: ApiClient,
    form: str,
    kind: str,
    name: str,
    cas: bool,
    modify_index: int,
    accept: tuple[str, ...],
    note: str,
) -> None:
    """Delete the entry NAME of a KIND, such as service-router."""
    query = cas_query(cas, modify_index) | note_query(note) | {"accept": accept}
    is_stored = True
    try:
        _fetch_entry(api, kind, name)
    except click.ClickException:
        if not writes.was_deleted(api, kind, name):
            raise
        is_stored = False
    if is_stored and writes.write(api, "DELETE", f"/v1/config/{kind}/{name}", query)["Result"] is False:
        raise click.ClickException(f"{kind}/{name} does not match modify index {modify_index}: read it again")
    document = {"Kind": kind, "Name": name}
    writes.show_write(form, document, f"Config entry deleted: {kind}/{name}", has_changed=is_stored)


def _fetch_entry(api: ApiClient, kind: str, name: str) -> Any:
    try:
        return api.get(f"/v1/config/{kind}/{name}")
    except ApiError as refusal:
        if refusal.status == 404:
            raise click.ClickException(
                f"no config entry {kind}/{name}; see: weft config list {kind}"
            ) from None
        raise
