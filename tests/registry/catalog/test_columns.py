"""Rows as columns of bytes: whole, the same for equal rows, and refused where anything is odd."""

import random
import string
from collections.abc import Iterable
from copy import deepcopy
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.catalog import columns, snapshot
from registry.catalog.columns import BYTES_MAX, ROWS_MAX, Interner, Layout, decode_batch
from registry.catalog.cross_table.registrations import deregister_services
from registry.catalog.tables.checks import CHECKS, CheckDefinition
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.leaves import LEAVES, LeafRecord
from registry.catalog.tables.nodes import NODES, Node
from registry.catalog.tables.services import SERVICES, Proxy, Service, TaggedAddress, Upstream
from registry.errors import LogCorrupt
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    check,
    intention,
    node,
    root,
    service,
    set_roots,
    stamp,
)

_text = st.text(string.ascii_letters, max_size=3)
_pairs = st.dictionaries(_text, _text, max_size=2).map(lambda it: dict(sorted(it.items())))
_services = st.builds(
    Service,
    node=_text,
    id=_text,
    name=_text,
    datacenter=st.just("dc1"),
    tags=st.lists(_text, max_size=2).map(tuple),
    port=st.integers(0, 3),
    tagged_addresses=st.dictionaries(_text, st.builds(TaggedAddress, _text, st.integers(0, 9)), max_size=1),
    meta=_pairs,
    connect_native=st.booleans(),
    proxy=st.none() | st.builds(Proxy, _text, upstreams=st.builds(Upstream, _text).map(lambda it: (it,))),
    locality_json=st.binary(max_size=2),
)


def _rows(kind: Layout, records: Iterable[bytes], row: Any) -> list[Any]:
    shared = Interner()
    return [
        made
        for record in records
        for made in map(row, *kind.decode_columns(decode_batch(record), shared), strict=False)
    ]


@settings(max_examples=200, deadline=None)
@given(st.lists(_services, max_size=20))
@pytest.mark.system
def test_rows_round_trip_and_encode_deterministically(rows: list[Service]) -> None:
    kind = SERVICES.layout
    records = list(kind.encode_rows(rows))
    assert _rows(kind, records, Service) == rows
    strangers = [deepcopy(row) for row in rows]  # equal, with nothing in common
    friends = _rows(kind, records, Service)  # equal, with all in common that can be
    assert list(kind.encode_rows(strangers)) == list(kind.encode_rows(friends)) == records


@settings(max_examples=50, deadline=None)
@given(st.lists(st.integers(0, 2**160), min_size=1, max_size=5))
def test_serials_over_64_bits_round_trip(serials: list[int]) -> None:
    rows = [LeafRecord(serial, "dc1/n1/a", 5, 6) for serial in serials]
    assert _rows(LEAVES.layout, LEAVES.layout.encode_rows(rows), LeafRecord) == rows


def test_equal_values_are_interned_after_decoding() -> None:
    rows = [service(f"s{number}", "web", meta={"a": "b"}, tags=("t",)) for number in range(300)]
    found = _rows(SERVICES.layout, SERVICES.layout.encode_rows(rows), Service)
    assert len({id(row.name) for row in found}) == len({id(row.meta) for row in found}) == 1
    checks = [check(f"c{number}", definition=CheckDefinition(ttl_ms=5)) for number in range(300)]
    assert len(list(CHECKS.layout.encode_rows(checks))) == 3
    assert sum(map(len, CHECKS.layout.encode_rows(checks))) < 300 * 16  # nothing but id and name differ


def test_snapshot_record_has_row_and_byte_limits() -> None:
    rows = [node(f"n{number:03}", meta={"k": f"{number:03}" * 2500}) for number in range(ROWS_MAX + 1)]
    records = list(NODES.layout.encode_rows(rows))
    assert [decode_batch(record).rows for record in records] == [32, 32, 32, 32, 1]
    assert max(map(len, records)) <= BYTES_MAX
    assert _rows(NODES.layout, records, Node) == rows


def _of_nodes(**fields: Any) -> bytes:
    return msgspec.msgpack.encode({"table": "node", "rows": 1, "columns": {}} | fields)


_ROW = {"name": [["n1"]], "address": [["10.0.0.1"]], "datacenter": [["dc1"]]}


@pytest.mark.parametrize(
    ("record", "said"),
    [
        (b"", "decode"),
        (_of_nodes(more=1), "more"),
        (_of_nodes(table="shapes"), "a table 'shapes' that this Weft does not know"),
        (_of_nodes(rows=0), "run of 0 rows"),
        (_of_nodes(rows=10**9), "run of 1000000000 rows"),
        (_of_nodes(columns=_ROW | {"colour": [["red"]]}), "colour"),
        (_of_nodes(columns={"name": [["n1"]]}), "address"),
        (_of_nodes(columns=_ROW | {"name": [[5]]}), "str"),
        (_of_nodes(columns=_ROW | {"name": [["n1", "n2"]]}), "2 values for 1 rows"),
        (_of_nodes(columns=_ROW | {"name": [["n1"], b"\x09"]}), "index"),
        (_of_nodes(rows=2, columns=_ROW), "out of order"),
    ],
)
def test_malformed_record_is_rejected(record: bytes, said: str) -> None:
    head = next(snapshot.encode(MemoryCatalog.set_up().state))
    with pytest.raises(LogCorrupt, match=said):
        snapshot.decode([head, record])


def test_missing_column_decodes_to_default() -> None:
    [row] = _rows(NODES.layout, [_of_nodes(columns=_ROW)], Node)
    assert row == Node("n1", "10.0.0.1", "dc1")


def _saved() -> list[bytes]:
    world = MemoryCatalog.set_up()
    for number in range(20):
        world.register(service(f"s{number}", f"web{number % 3}"), check(f"c{number}", f"s{number}"))
    world.do(set_roots(stamp(), [root()], 0))
    world.do(deregister_services(stamp(), "n1", ["s3"]))
    world.do(set_intention(stamp(), intention("a", "b")))
    return list(snapshot.encode(world.state))


def test_corrupt_snapshot_raises_no_exception_other_than_log_corrupt() -> None:
    """Whoever restores a file may have made it himself."""
    records, draw = _saved(), random.Random(5)
    assert snapshot.decode(records).index
    refused = 0
    for _ in range(3000):
        damaged = list(records)
        at = draw.randrange(len(damaged))
        record = bytearray(damaged[at])
        for _ in range(draw.randint(1, 3)):
            record[draw.randrange(len(record))] = draw.randrange(256)
        damaged[at] = bytes(record)
        if draw.random() < 0.2:
            damaged.insert(draw.randrange(len(damaged) + 1), draw.choice(records))
        try:
            snapshot.decode(damaged)
        except LogCorrupt:
            refused += 1
    assert 0 < refused < 3000, "some of the damage must get past the first check, and reach the rows"


def test_row_number_fits_in_one_byte() -> None:
    assert columns.ROWS_MAX <= 256
