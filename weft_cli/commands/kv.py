"""`weft kv`: reads and writes the key/value store."""

import base64
import os
from typing import Any

import click

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import ConfigError, UsageError, WeftError
from weft.kernel.text import decode, decode_base64

from ..client import kv_import
from ..client.api_options import api_options
from ..options.aliases import command_alias
from ..options.basic import input_label, read_file_or_stdin
from ..options.changes import cas_query, modify_index_option
from ..views.output import (
    prints_json,
    say,
    show,
    show_json,
    show_result,
    show_text,
    takes_format,
    warn_if_acl_filtered,
)

DATA_BYTES_MAX = 512 * 1024  # the registry's limit
IMPORT_BYTES_MAX = 1024 * 1024 * 1024
PROGRESS_KEYS = 10_000


@click.group()
def command() -> None:
    """Read and write the key/value store.

    DATA is the value itself, @FILE for the content of a file, or - for standard input.
    """


def _path(key: str) -> str:
    if key.startswith("/"):
        raise click.UsageError(f"KEY {key!r}: must not begin with a slash")
    return f"/v1/kv/{key}"


@command_alias(command, "read")
@command.command()
@click.argument("key")
@click.option("--base64", "encoded", is_flag=True, help="Show the value in base64.")
@click.option("--detailed", is_flag=True, help="Show flags, session and indexes too.")
@api_options
@takes_format
def get(api: ApiClient, form: str, key: str, encoded: bool, detailed: bool) -> None:
    """Print the raw value of KEY."""
    row = _fetch_rows(api, key)[0]
    if detailed or form == "json":
        fields = {**row, "Value": _decode_value(row).decode(errors="replace")} if not encoded else row
        show(form, row, ("Key", ""), list(fields.items()))
        return
    show_text(row["Value"] or "" if encoded else _decode_value(row))


@command_alias(command, "write")
@command.command()
@click.argument("key")
@click.argument("data", required=False)
@click.option("--base64", "encoded", is_flag=True, help="DATA is in base64.")
@click.option(
    "--flags",
    type=click.IntRange(0, 2**64 - 1),
    default=0,
    metavar="N",
    help="A number to store with the value.",
)
@click.option("--cas", is_flag=True, help="Write only if the key is still at --modify-index.")
@modify_index_option
@click.option("--acquire", is_flag=True, help="Acquire the key's lock for --session.")
@click.option("--release", is_flag=True, help="Release the lock that --session holds.")
@click.option("--session", default="", metavar="ID", help="The session for --acquire or --release.")
@api_options
@takes_format
def put(
    api: ApiClient,
    form: str,
    key: str,
    data: str | None,
    encoded: bool,
    flags: int,
    cas: bool,
    modify_index: int,
    acquire: bool,
    release: bool,
    session: str,
) -> None:
    """Set the value of KEY to DATA."""
    if (acquire or release) and not session:
        raise click.UsageError("--acquire and --release need --session")
    if data is None and not (acquire or release) and _has_value(api, key):
        raise click.ClickException(f"DATA is missing, and {key} has a value; to empty it, pass ''")
    query = cas_query(cas, modify_index)
    if flags:
        query["flags"] = str(flags)
    if acquire:
        query["acquire"] = session
    if release:
        query["release"] = session
    if not api.call("PUT", _path(key), query, raw=_read_value(data or "", encoded)):
        raise click.ClickException(f"failed to write {key}: {_conflict_reason(cas, modify_index)}")
    show_result(form, {"Key": key}, f"Success! Data written to: {key}")


def _has_value(api: ApiClient, key: str) -> bool:
    try:
        return bool(api.get(_path(key))[0]["Value"])
    except ApiError as refusal:
        if refusal.status != 404:
            raise
        return False


def _conflict_reason(cas: bool, modify_index: int) -> str:
    if cas:
        return f"it does not match modify index {modify_index}; read it again"
    return "the lock is held by another session, or was released a moment ago (lock delay)"


@command.command()
@click.argument("key", default="")
@click.option("--recurse", is_flag=True, help="Delete all keys that begin with KEY.")
@click.option("--all", "everything", is_flag=True, help="Delete every key of the store.")
@click.option("--cas", is_flag=True, help="Delete only if the key is still at --modify-index.")
@click.option("--modify-index", type=click.IntRange(min=1), metavar="N", help="The index that --cas expects.")
@api_options
@takes_format
def delete(
    api: ApiClient, form: str, key: str, recurse: bool, everything: bool, cas: bool, modify_index: int | None
) -> None:
    """Delete KEY."""
    if everything and (key or cas):
        raise click.UsageError("--all deletes every key; omit it, or omit KEY and --cas")
    if not (everything or key):
        raise click.UsageError("KEY is empty; to delete every key of the store, use --all")
    recurse = recurse or everything
    if cas and modify_index is None:
        raise click.UsageError("--cas needs --modify-index; see it with: weft kv get --detailed KEY")
    if cas and recurse:
        raise click.UsageError("--cas works on one key only; omit --recurse")
    query = cas_query(cas, modify_index) | ({"recurse": ""} if recurse else {})
    if not api.call("DELETE", _path(key), query):
        raise click.ClickException(f"{key} does not match modify index {modify_index}: read it again")
    what = "keys with prefix" if recurse else "key"
    text = "Success! Deleted all keys" if everything else f"Success! Deleted {what}: {key}"
    show_result(form, {"Key": key, "Recurse": recurse}, text)


@command.command("list")
@click.argument("prefix", default="")
@click.option(
    "--separator", default="", metavar="TEXT", help='List keys only up to this separator, such as "/".'
)
@api_options
@takes_format
def list_all(api: ApiClient, form: str, prefix: str, separator: str) -> None:
    """List the keys that begin with PREFIX."""
    query = {"keys": "", **({"separator": separator} if separator else {})}
    try:
        keys: list[str] = api.call("GET", _path(prefix), query)
    except ApiError as refusal:
        if refusal.status != 404:
            raise
        keys = []
    if form == "json" or not keys:
        show(form, keys, ("Key",), keys, f"no keys{' begin with ' + prefix if prefix else ''}")
        return
    for key in keys:
        say(key)
    warn_if_acl_filtered(is_empty=False)


@command.command("export")
@click.argument("prefix", default="")
@api_options
@prints_json
def export(api: ApiClient, prefix: str) -> None:
    """Print the keys under PREFIX as JSON. `weft kv import` and `consul kv import` read this format."""
    rows = _fetch_rows(api, prefix, recurse=True)
    pairs = [{"key": row["Key"], "flags": row["Flags"], "value": row["Value"] or ""} for row in rows]
    show_json(pairs)
    warn_if_acl_filtered(is_empty=False)


@command.command("import")
@click.argument("data", default="-")
@click.option("--prefix", default="", metavar="TEXT", help="Prepend TEXT to each key.")
@api_options
@takes_format
def import_(api: ApiClient, form: str, data: str, prefix: str) -> None:
    """Import keys from an export. DATA is "-" for standard input, or @FILE."""
    label = input_label(data.removeprefix("@")) if data == "-" or data.startswith("@") else "DATA"
    pairs = kv_import.read_export(decode(_read(data, IMPORT_BYTES_MAX), label), label, prefix)
    done = 0
    for batch in kv_import.split_batches(pairs):
        try:
            kv_import.write_batch(api, batch)
        except WeftError as error:
            raise click.ClickException(
                f"{label}: {done} of {len(pairs)} keys are imported; failed at {batch[0].key}: {error}"
            ) from None
        done += len(batch)
        if form != "json":
            say(*(f"Imported: {pair.key}" for pair in batch))
        if done % PROGRESS_KEYS < len(batch) or done == len(pairs):
            say(f"{done} of {len(pairs)} keys are imported", err=True)
    if form == "json":
        show_json({"Keys": [pair.key for pair in pairs]})


def _fetch_rows(api: ApiClient, key: str, *, recurse: bool = False) -> list[dict[str, Any]]:
    try:
        rows: list[dict[str, Any]] = api.call("GET", _path(key), {"recurse": ""} if recurse else {})
    except ApiError as refusal:
        if refusal.status != 404:
            raise
        warn_if_acl_filtered(is_empty=recurse)
        hint = f"no key {'begins with' if recurse else 'is named'} {key!r}; see: weft kv list"
        raise click.ClickException(hint) from None
    return rows


def _decode_value(row: dict[str, Any]) -> bytes:
    return base64.b64decode(row["Value"] or "")


def _read_value(data: str, encoded: bool) -> bytes:
    value = _read(data, 4 * DATA_BYTES_MAX)  # the input may be larger than the value: base64, in UTF-16
    try:
        value = decode_base64(decode(value, "DATA"), "DATA") if encoded else value
    except ConfigError:
        raise UsageError("DATA: is not base64; omit --base64") from None
    if len(value) > DATA_BYTES_MAX:
        raise UsageError(f"DATA: must be at most {DATA_BYTES_MAX} bytes")
    return value


def _read(data: str, bytes_max: int) -> bytes:
    """Reads DATA: a literal value, @FILE, or - for standard input. Raises ClickException."""
    if data != "-" and not data.startswith("@"):
        return os.fsencode(data)
    try:
        return read_file_or_stdin(data.removeprefix("@"), "", bytes_max)
    except ConfigError as error:
        raise click.ClickException(str(error)) from None
