"""Encodes and decodes the rows of a snapshot as columns of MessagePack.

A run is a batch of rows of one table. It is written column by column, so that `attrgetter`, `zip` and `map`
do the work per value in C. A column with repeated values stores the distinct values in order of appearance,
and one index byte per row. Repeats are detected by equality, not identity, so equal states give equal bytes.

A column that holds only the field's default is left out, so the previous release can read the snapshot until
a new field is used. The cluster's version has risen by then, and that release refuses the snapshot for it.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass
from itertools import islice
from operator import attrgetter
from typing import Any, get_origin, get_type_hints

import msgspec

from ..errors import LogCorrupt
from .rows import Indexes, tuple_getter

ROWS_MAX = 128
"""The most rows in one snapshot record (0.5 ms of work). Never above 256: `Column.at` uses 1-byte indexes."""

BYTES_MAX = 256 * 1024
"""The size limit of a snapshot record. A larger record is halved until it fits or has one row."""

Columns = list[list[Any]]


class Column[T](msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """The values of one field for a batch of rows. `at` holds each row's index into `values`. `at` is empty
    if all rows share one value, or if `values` lists every row's value."""

    values: list[T]
    at: bytes = b""


class Run(msgspec.Struct, forbid_unknown_fields=True):
    """One record of a snapshot: a batch of rows of one table."""

    table: str
    rows: int
    columns: msgspec.Raw


@dataclass(frozen=True, slots=True)
class Converter:
    """Converts a field to and from `kind`, a type that MessagePack can store."""

    kind: Any
    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


SERIAL = Converter(
    bytes,
    lambda serial: serial.to_bytes((serial.bit_length() + 7) // 8, "big"),
    lambda encoded: int.from_bytes(encoded, "big"),
)
"""Stores a certificate's serial number as bytes. It has up to 160 bits, and a MessagePack integer only 64."""

_encoder = msgspec.msgpack.Encoder(order="deterministic")  # sorts mappings by key
_decoder = msgspec.msgpack.Decoder(Run)


def decode_batch(record: bytes) -> Run:
    """Decodes one snapshot record, but not yet its columns. Raises LogCorrupt."""
    try:
        return _decoder.decode(record)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise _corruption_error(error) from error


class Interner:
    """Interns equal values across all records of a snapshot, as `interning.py` does for commands."""

    def __init__(self) -> None:
        self._interned: dict[Any, dict[Any, Any]] = {}

    def intern(self, hint: Any, values: list[Any]) -> list[Any]:
        interned = self._interned.setdefault(hint, {})
        if get_origin(hint) is Mapping:
            return [interned.setdefault(tuple(value.items()), value) for value in values]
        return list(map(interned.setdefault, values, values, strict=False))


class Layout[T]:
    """How a snapshot stores the rows of one table. The columns are the annotated fields of the class `make`.

    - `stored_as`: a class with the fields to store, if `make` computes more from them.
    - `take`: gives the tuple of a row's fields.
    - `where`: only rows in which this attribute is true are stored.
    - `shared`, `unshared`: fields whose values repeat or never repeat, against the default for their type.
    - `weigh`: counts the bytes of a row that may be large.
    """

    def __init__(
        self,
        table: str,
        make: Callable[..., T],
        *,
        stored_as: type | None = None,
        take: Callable[[Any], tuple[Any, ...]] | None = None,
        where: str = "",
        shared: Iterable[str] = (),
        unshared: Iterable[str] = (),
        converted: Mapping[str, Converter] | None = None,
        rows_max: int = ROWS_MAX,
        weigh: Callable[[Any], int] | None = None,
    ) -> None:
        row = stored_as or make
        self.table = table
        self.make = make
        self._where = where
        self._rows_max = rows_max
        self._weigh = weigh
        self._hints: dict[str, Any] = get_type_hints(row)
        self.names = tuple(self._hints)
        self._take = take or tuple_getter(self.names)
        self._defaults = _field_defaults(row)
        self._converted = converted or {}
        self._shared = {name for name, hint in self._hints.items() if _should_intern(hint)} - set(unshared)
        self._shared.update(shared)
        kinds = {name: converter.kind for name, converter in self._converted.items()}
        optional: Any = [
            (name, Column[kinds.get(name, hint)] | None, None)  # type: ignore[misc]
            for name, hint in self._hints.items()
        ]
        shape = msgspec.defstruct(f"{table}_columns", optional, forbid_unknown_fields=True)
        self._decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(shape)

    # Writing

    def encode_rows(self, rows: Iterable[Any]) -> Iterator[bytes]:
        """Yields the rows as records. Each record takes about 0.5 ms."""
        for part in self._batch_rows(rows):
            yield from self._encode_within_limit(part)

    def _batch_rows(self, rows: Iterable[Any]) -> Iterator[list[Any]]:
        left = filter(attrgetter(self._where), rows) if self._where else iter(rows)
        while part := list(islice(left, self._rows_max)):
            if self._weigh and sum(map(self._weigh, part)) > BYTES_MAX:
                # one row per record: halving would encode large rows many times
                yield from ([row] for row in part)
            else:
                yield part

    def _encode_within_limit(self, rows: list[Any]) -> Iterator[bytes]:
        record = self._encode_batch(rows)
        if len(record) <= BYTES_MAX or len(rows) == 1:
            yield record
            return
        half = len(rows) // 2
        yield from self._encode_within_limit(rows[:half])
        yield from self._encode_within_limit(rows[half:])

    def _encode_batch(self, rows: list[Any]) -> bytes:
        taken = zip(*map(self._take, rows), strict=True)
        columns: dict[str, Column[Any]] = {}
        for (name, hint), values in zip(self._hints.items(), taken, strict=True):
            column = _encode_column(values, hint)
            if len(column.values) == 1 and not column.at and self._is_default(name, column.values[0]):
                continue
            if converter := self._converted.get(name):
                column = Column(list(map(converter.write, column.values)), column.at)
            columns[name] = column
        return _encoder.encode({"table": self.table, "rows": len(rows), "columns": columns})

    def _is_default(self, name: str, value: Any) -> bool:
        return name in self._defaults and bool(self._defaults[name] == value)

    # Reading

    def decode_columns(self, run: Run, shared: Interner) -> Columns:
        """Decodes the columns of a snapshot record, each with one value per row. Raises LogCorrupt."""
        if not 1 <= run.rows <= 256:
            raise LogCorrupt(f"the snapshot holds a run of {run.rows} rows; restore a backup")
        try:
            columns = self._decoder.decode(run.columns)
            return [
                self._decode_column(name, getattr(columns, name), run.rows, shared) for name in self._hints
            ]
        except (msgspec.MsgspecError, UnicodeDecodeError, LookupError, ValueError) as error:
            raise _corruption_error(f"{self.table}: {error}") from error

    def _decode_column(self, name: str, column: Column[Any] | None, rows: int, shared: Interner) -> list[Any]:
        if column is None:
            return [self._defaults[name]] * rows
        values = column.values
        if converter := self._converted.get(name):
            values = list(map(converter.read, values))
        if name in self._shared:
            values = shared.intern(self._hints[name], values)
        if column.at:
            values = list(map(values.__getitem__, column.at))
        elif len(values) == 1:
            values *= rows
        if len(values) != rows:
            raise ValueError(f"{name} has {len(values)} values for {rows} rows")
        return values


def _encode_column(values: tuple[Any, ...], hint: Any) -> Column[Any]:
    distinct, at = _distinct_values(values, hint)
    if len(distinct) == 1:
        return Column(distinct)
    if len(distinct) > len(values) // 2:
        return Column(list(values))
    return Column(distinct, bytes(at()))


def _distinct_values(values: tuple[Any, ...], hint: Any) -> tuple[list[Any], Callable[[], Iterable[int]]]:
    if hint in _CHEAP:
        first = dict.fromkeys(values)
        return list(first), lambda: map({value: at for at, value in enumerate(first)}.__getitem__, values)
    # These values are expensive to hash, and rows share them. So each object is hashed only once.
    ids = tuple(map(id, values))
    numbers: dict[Any, int] = {}
    distinct: list[Any] = []
    where: dict[int, int] = {}
    for each, value in dict(zip(ids, values, strict=True)).items():
        where[each] = numbers.setdefault(_to_hashable(value), len(numbers))
        if len(numbers) > len(distinct):
            distinct.append(value)
    return distinct, lambda: map(where.__getitem__, ids)


_CHEAP = (str, int, bool, bytes, Indexes)


def _to_hashable(value: Any) -> Any:
    return tuple(value.items()) if isinstance(value, Mapping) else value


def _should_intern(hint: Any) -> bool:
    return hint in (str, Indexes) or get_origin(hint) in (tuple, Mapping)


def _field_defaults(row: Any) -> dict[str, Any]:
    if not is_dataclass(row):
        return dict(getattr(row, "_field_defaults", {}))
    defaults = {field.name: field.default for field in fields(row) if field.default is not MISSING}
    return defaults | {
        field.name: field.default_factory() for field in fields(row) if field.default_factory is not MISSING
    }


def _corruption_error(what: object) -> LogCorrupt:
    return LogCorrupt(f"the snapshot holds a record that does not decode ({what}); restore a backup")
