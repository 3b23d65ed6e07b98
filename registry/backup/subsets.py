"""Reduces the records of a newer snapshot to the subset that this Weft can decode."""

from typing import NamedTuple

import msgspec

from ..catalog.columns import Interner, Run, decode_batch
from ..catalog.loaders import RETIRED_TABLES
from ..catalog.snapshot import COLUMNS
from ..catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry
from ..errors import LogCorrupt


class Subset(NamedTuple):
    """What is left of one snapshot record, and what was omitted.

    `records` is empty if nothing is left. `omitted` names tables, as in `intention`, columns, as in
    `intention.position`, and config entries, as in `config_entry mesh/mesh`.
    """

    records: list[bytes]
    omitted: list[str]


def subset_of(record: bytes) -> Subset:
    """Reduces a record to the tables, columns and config entries that this Weft knows. Raises LogCorrupt."""
    run = decode_batch(record)
    if run.table not in COLUMNS:
        return Subset([], [] if run.table in RETIRED_TABLES else [run.table])
    try:
        stored = msgspec.msgpack.decode(run.columns, type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise LogCorrupt(f"the columns of the snapshot's table {run.table} do not decode ({error})") from None
    known = {name: column for name, column in stored.items() if name in COLUMNS[run.table]}
    omitted = [f"{run.table}.{name}" for name in stored if name not in known]
    if omitted:
        run = Run(run.table, run.rows, msgspec.Raw(msgspec.msgpack.encode(known)))
        record = msgspec.msgpack.encode(run)
    if run.table != CONFIG_ENTRIES.layout.table:
        return Subset([record], omitted)
    rows, refused = _filter_entries(run)
    return Subset(list(CONFIG_ENTRIES.layout.encode_rows(rows)) if refused else [record], omitted + refused)


def _filter_entries(run: Run) -> tuple[list[ConfigEntry], list[str]]:
    layout = CONFIG_ENTRIES.layout
    rows = []
    refused = []
    for kind, name, *rest in zip(*layout.decode_columns(run, Interner()), strict=True):
        try:
            rows.append(layout.make(kind, name, *rest))
        except LogCorrupt:
            refused.append(f"{run.table} {kind}/{name}")
    return rows, refused
